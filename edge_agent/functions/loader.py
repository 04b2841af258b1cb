"""Load a function file or a built-in module, and collect the functions that it declares.

Loading happens in the function's process and in the test kit. The agent never imports user code; it only checks that
the file compiles (`check_syntax`). A WSGI app named `app` or `application` also counts as a function, and is named
after its file.

Guarantees: the version is the digest of exactly the bytes that are executed, so each row identifies the code that
produced it.

Limits: a file has at most FILE_BYTES_MAX bytes. Its import-time code is not restricted, but runs in its own process.
"""

from __future__ import annotations

import contextlib
import importlib
import io
import os
import sys
import types
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from edgewater.errors import LimitError, RejectError, StopError
from edgewater.protocol.names import check_function
from edgewater.system.shared_files.last_good_files import (
    compile_source,
    importing_beside,
    locate,
    note_nothing_declared,
    version_of,
)
from edgewater.text.suggestions import find_closest_name

from .api import FunctionDeclaration, get_declaration
from .cycle_check import describe_cycle
from .function_config import FileConfig, config
from .user_errors import explain_older_python

FILE_BYTES_MAX = 4 * 1024 * 1024
_APP_NAMES = ("app", "application")
_FLASK_CLI_VARIABLE = "FLASK_RUN_FROM_CLI"
_NOTHING_DECLARED = (
    '{} declares no function; put @every(10), @on_topic("sensors/#") or @on_stream("readings", stream=...) from '
    "edgewater above one, or name a WSGI application app; `edgewater functions new NAME` writes an example"
)


@dataclass(frozen=True, slots=True)
class DeclaredFunction:
    """A function or WSGI app, together with its declaration."""

    call: Callable[..., Any]
    declaration: FunctionDeclaration


@dataclass(frozen=True, slots=True)
class FunctionModule:
    """The functions of one file by name, in order, with the file's 8-byte version and configuration."""

    functions: dict[str, DeclaredFunction]
    version: bytes
    config: FileConfig = field(default_factory=FileConfig)

    def get_function(self, name: str) -> tuple[str, DeclaredFunction]:
        """Return the named function, or the first one if `name` is empty. Raise RejectError if it does not exist."""
        chosen = name or next(iter(self.functions))
        if chosen not in self.functions:
            raise RejectError(f"function {chosen} is gone from its file; it declares {', '.join(self.functions)}")
        return chosen, self.functions[chosen]

    @property
    def app(self) -> Callable[..., Any] | None:
        """The WSGI application of the file, if it has one."""
        return next((declared.call for declared in self.functions.values() if declared.declaration.http), None)

    @property
    def declarations(self) -> dict[str, FunctionDeclaration]:
        """The declarations by function name."""
        return {name: declared.declaration for name, declared in self.functions.items()}


def _is_wsgi(value: object) -> bool:
    """Return True if `value` looks like a WSGI app: an undecorated callable that takes two arguments."""
    if isinstance(value, type) or not callable(value) or get_declaration(value) is not None:
        return False
    code = getattr(value, "__code__", None)
    return code is None or code.co_argcount == 2


def _find_wsgi_app(module: types.ModuleType, functions: dict[str, DeclaredFunction]) -> dict[str, DeclaredFunction]:
    for attribute in _APP_NAMES:
        candidate = vars(module).get(attribute)
        if candidate is not None and _is_wsgi(candidate):
            stem = module.__name__.rpartition(".")[2]
            name = check_function(f"{stem}.app" if stem in functions else stem)
            return {name: DeclaredFunction(candidate, FunctionDeclaration(http=True))}
    return {}


def _collect_functions(module: types.ModuleType, source: bytes, where: str, file_config: FileConfig) -> FunctionModule:
    functions: dict[str, DeclaredFunction] = {}
    for name, value in list(vars(module).items()):
        declaration = get_declaration(value)
        # A function that the file has only imported is not run.
        if declaration is not None and getattr(value, "__module__", None) == module.__name__:
            functions[check_function(name)] = DeclaredFunction(value, declaration)
    functions |= _find_wsgi_app(module, functions)
    if not functions:
        note_nothing_declared(Path(where))
        raise RejectError(_NOTHING_DECLARED.format(where))

    program = FunctionModule(functions, version_of(source), file_config)
    has_readers = any(declared.declaration.reads for declared in functions.values())
    if has_readers and (cycle := describe_cycle(program.declarations)):
        raise RejectError(f"{where}: {cycle}")
    return program


def _suggest_path(path: Path) -> str:
    """Return a hint about which file the user may have meant by a path that does not exist."""
    try:
        names = [entry.name for entry in path.parent.iterdir() if entry.suffix == ".py"]
    except OSError:
        return f"there is no folder {path.parent}; check the path"
    closest = find_closest_name(path.name, names)
    return f"did you mean {path.parent / closest}?" if closest else "check the path"


def _read_source(path: Path) -> bytes:
    source = locate(path)
    try:
        # With `pathlib` or a buffered file, each forked process copies more pages.
        with io.FileIO(source) as file:
            size = file.seek(0, os.SEEK_END)
            if size > FILE_BYTES_MAX:
                raise LimitError(f"function file {path} bytes", size, FILE_BYTES_MAX, "keep data in files of its own")
            file.seek(0)
            return file.readall()
    except FileNotFoundError:
        raise StopError(f"function file {path} does not exist; {_suggest_path(path)}") from None
    except OSError as error:
        raise StopError(f"function file {path} cannot be read: {error.strerror}; check the path") from None


def check_syntax(path: Path) -> None:
    """Check that the file compiles and has a usable name, without running it. Raise StopError with file and line."""
    try:
        source = _read_source(path)
        _check_stem(path)
        compile(source, str(path), "exec", dont_inherit=True)
    except SyntaxError as error:
        location = f"{path}:{error.lineno}" if error.lineno else str(path)
        reason = f"{type(error).__name__}: {error.msg}{explain_older_python(error)}"
        raise StopError(f"{location}: {reason}; fix the file, then start again") from None
    except ValueError as error:
        raise StopError(f"{path}: {error}; a function file is Python source") from None
    except RejectError as error:
        raise StopError(str(error)) from None


def _check_stem(path: Path) -> None:
    stem = path.stem
    if stem in sys.stdlib_module_names or stem in ("edge_agent", "edgewater", "msgspec"):
        raise RejectError(
            f"function file {path} has the name of a module that others import; rename it, as my_{path.name}"
        )


def load_file(
    path: Path, overrides: Mapping[str, Any] | None = None, state_dir: str = "", folder: str = ""
) -> FunctionModule:
    """Execute the file as a module named after it, with its folder on `sys.path` as for a script.

    From now on, `edgewater.config` has the defaults of the file's header and the `overrides`, and
    `edgewater.state_dir()` returns `state_dir`.

    Raise RejectError if it declares no function, and StopError if it cannot be read. The file's own exceptions
    propagate.
    """
    _check_stem(path)
    source = _read_source(path)

    module = types.ModuleType(path.stem)
    module.__file__ = str(path)
    # With a spec, Flask would move its instance folder beside the file. With None, Python 3.15 warns in tracebacks.
    del module.__spec__
    sys.modules[module.__name__] = module
    config.active = file_config = FileConfig(str(path), source, overrides, state_dir)

    with _disable_flask_run(), importing_beside(path, folder):
        exec(compile_source(source, path), vars(module))  # noqa: S102 - running the user's file is what this is for
    return _collect_functions(module, source, str(path), file_config)


@contextlib.contextmanager
def _disable_flask_run() -> Iterator[None]:
    """Make Flask's `app.run()` return immediately, as under `flask run`, because a file may call it without a
    `__main__` guard.
    """
    previous = os.environ.get(_FLASK_CLI_VARIABLE)
    os.environ[_FLASK_CLI_VARIABLE] = "true"
    try:
        yield
    finally:
        if previous is None:
            del os.environ[_FLASK_CLI_VARIABLE]
        else:
            os.environ[_FLASK_CLI_VARIABLE] = previous


def load_module(module: types.ModuleType, overrides: Mapping[str, Any] | None = None) -> FunctionModule:
    """Return the functions of a module that is already imported."""
    file = getattr(module, "__file__", None)
    source = Path(file).read_bytes() if file else b""
    return _collect_functions(module, source, f"module {module.__name__}", FileConfig(file or "", source, overrides))


def load_builtin(name: str) -> FunctionModule:
    """Return the functions of a built-in module, such as `host`."""
    module = importlib.import_module(f"{__package__}.{name}")
    assert module.__file__ is not None, "built-in functions are files"
    return _collect_functions(module, Path(module.__file__).read_bytes(), f"built-in {name}", FileConfig())
