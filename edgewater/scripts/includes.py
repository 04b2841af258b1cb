"""Expand the `include` patterns of a function file, and find the local modules that a file imports.

A pattern is a file, a folder or a glob (`*`, `?`, `[a-z]`, `**`), relative to the function file's folder. A wildcard
matches only files, and no hidden ones. Compiled Python files are left out.

Guarantees: every included file is a regular file inside that folder, also after symbolic links are resolved.
"""

from __future__ import annotations

import ast
import glob
import os
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path, PurePath, PurePosixPath

from edgewater.errors import RejectError, quote_value

_ALWAYS_INSTALLED = frozenset({*sys.stdlib_module_names, "edge_agent", "edgewater", "msgspec", "paho"})


@dataclass(frozen=True, slots=True)
class LocalModules:
    """The modules that a file imports from its own folder, directly or through one another."""

    folder: Path
    sources: dict[str, bytes | None]
    """Each file that an import could find, by its relative POSIX path. None stands for one that does not exist."""
    required_imports: tuple[str, ...]
    """The dotted names, local or not, whose import must succeed. Those that are imported inside functions count too."""

    @property
    def top_level_names(self) -> set[str]:
        """The names of the modules and packages that exist directly in the folder."""
        files = [name for name, source in self.sources.items() if source is not None]
        return {name.partition("/")[0].removesuffix(".py") for name in files}


def expand_includes(script: Path, patterns: Iterable[str]) -> dict[str, Path]:
    """Return the included files by their relative POSIX paths, sorted, without `script` itself.

    Raise RejectError if a pattern matches no file or leaves the folder.
    """
    folder = script.resolve().parent
    files = {}
    for pattern in patterns:
        prefix = f"{script}: include {quote_value(pattern)}"
        path = PurePosixPath(pattern)
        if path.is_absolute() or ".." in path.parts or "\\" in pattern or not pattern.isprintable() or not pattern:
            raise RejectError(f"{prefix} must be a path inside the file's folder, such as lib/*.py")
        names = _match_pattern(folder, str(path))
        if not names:
            raise RejectError(f"{prefix} matches no file in {folder}; correct or remove it")
        for name in names:
            target = Path(os.path.realpath(folder / name))
            if not target.is_relative_to(folder):
                raise RejectError(f"{prefix}: {quote_value(name)} links to {target}, outside the folder; copy it in")
            if not target.is_file():
                raise RejectError(f"{prefix}: {quote_value(name)} is a broken link or not a regular file; remove it")
            files[name] = target
    files.pop(script.resolve().name, None)
    return dict(sorted(files.items()))


def _match_pattern(folder: Path, pattern: str) -> list[str]:
    if os.path.isdir(folder / pattern):
        pattern = f"{glob.escape(pattern)}/**"
    elif os.path.lexists(folder / pattern):
        return [pattern]
    paths = map(PurePath, glob.iglob(pattern, root_dir=folder, recursive=True))
    return [path.as_posix() for path in paths if "__pycache__" not in path.parts and not (folder / path).is_dir()]


def check_local_imports(script: Path, included: Iterable[str]) -> None:
    """Raise RejectError if `script`, or an included module, imports a module beside it that is not included.

    `included` is the result of `expand_includes`. Imports that need not succeed on a device are skipped: those under
    `except ImportError`, `if TYPE_CHECKING` and `if __name__ == "__main__"`. So are files with syntax errors.
    """
    script = script.resolve()
    shipped = [script.name, *included]
    for name in shipped:
        if not name.endswith(".py"):
            continue
        for line, parts in _list_imports(name, (script.parent / name).read_bytes(), _walk_required):
            for module_file in _find_module_files(script.parent, parts):
                if module_file not in shipped:
                    raise RejectError(
                        f"{name}:{line} imports {module_file}, which would be missing on the device; add it to the "
                        f"header of {script.name}:\n# /// script\n# [tool.edgewater]\n"
                        f'# include = ["{module_file}"]\n# ///'
                    )


def read_local_modules(script: Path, source: bytes) -> LocalModules:
    """Follow the import statements in `source`, the content of `script`, without running anything."""
    script = Path(os.path.realpath(script))
    sources: dict[str, bytes | None] = {script.name: source}
    required_imports: dict[str, None] = {}

    # The required imports come first, so that a module counts as required if any path to it is.
    for walk in (_walk_required, ast.walk):
        reached = [script.name]
        for name in reached:
            for _, parts in _list_imports(name, sources[name] or b"", walk):
                if walk is _walk_required:
                    required_imports[".".join(parts)] = None
                for candidate in _list_candidates(parts):
                    if candidate not in sources:
                        sources[candidate] = _read_module(script.parent / candidate)
                    if sources[candidate] and candidate not in reached:
                        reached.append(candidate)

    del sources[script.name]
    return LocalModules(script.parent, sources, tuple(required_imports))


def _list_candidates(parts: list[str]) -> Iterator[str]:
    """Yield the relative paths at which Python would look for this dotted name and its parents."""
    if parts[0] not in _ALWAYS_INSTALLED:
        for length in range(1, len(parts) + 1):
            stem = "/".join(parts[:length])
            yield from (f"{stem}/__init__.py", f"{stem}.py")


def _read_module(path: Path) -> bytes | None:
    try:
        return path.read_bytes() if path.is_file() else None
    except OSError:
        return None  # Python cannot import it either, and loading the file reports that.


def _list_imports(
    name: str, source: bytes, walk: Callable[[ast.AST], Iterable[ast.AST]]
) -> Iterator[tuple[int, list[str]]]:
    """Yield the line and the parts of the absolute dotted name of everything that the file imports."""
    try:
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return  # Loading the file reports this, with the device's version of Python.
    package = PurePosixPath(name).parent.parts
    for node in walk(tree):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, alias.name.split(".")) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level <= len(package):
            base = [*package[: len(package) - node.level + 1]] if node.level else []
            base += node.module.split(".") if node.module else []
            yield from ((node.lineno, [*base, alias.name]) for alias in node.names)


def _walk_required(tree: ast.AST) -> Iterator[ast.AST]:
    pending = [tree]
    while pending:
        node = pending.pop()
        yield node
        children = list(ast.iter_child_nodes(node))
        if isinstance(node, ast.If | ast.Try) and _is_optional(node):
            children = [child for child in children if child not in node.body]
        pending += (child for child in reversed(children) if not isinstance(child, ast.expr))


def _is_optional(node: ast.If | ast.Try) -> bool:
    if isinstance(node, ast.If):
        return ast.unparse(node.test) in ("TYPE_CHECKING", "typing.TYPE_CHECKING", "__name__ == '__main__'")
    caught = " ".join(ast.unparse(handler.type) for handler in node.handlers if handler.type)
    return "ImportError" in caught or "ModuleNotFoundError" in caught


def _find_module_files(folder: Path, parts: list[str]) -> Iterator[str]:
    """Yield the files in `folder` that Python would run to import this dotted name."""
    if parts[0] in _ALWAYS_INSTALLED:
        return
    for length in range(1, len(parts) + 1):
        stem = "/".join(parts[:length])
        if os.path.isfile(folder / stem / "__init__.py"):
            yield f"{stem}/__init__.py"
        elif os.path.isfile(folder / f"{stem}.py"):
            yield f"{stem}.py"
            return
