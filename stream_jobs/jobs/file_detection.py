"""Detect whether a file holds functions or a job by parsing its source, without running it.

    detect_file_kinds(Path("boiler.py"))      {"function"}

A file holds functions if it calls Edgewater's `every`, `continuous`, `on_topic` or `on_stream`, or defines a WSGI
application named `app` or `application`. It holds a job if it calls `Job` or its name ends in `.sql`. Definitions made
through the user's own helpers cannot be detected, so `--functions` and `--jobs` set the kind explicitly. The services
that load the file make the final decision.
"""

import ast
import warnings
from collections.abc import Iterator
from pathlib import Path

from edgewater.errors import StopError

_CALLS = {"every": "function", "continuous": "function", "on_topic": "function", "on_stream": "function", "Job": "job"}
_PACKAGES = ("edgewater", "edge_agent", "stream_jobs")
_APPLICATIONS = {"app", "application"}


def parse_source(file: Path, kind: str = "") -> ast.Module:
    """Return the syntax tree of a user's file (empty for SQL). Raise StopError if it is unreadable or invalid."""
    label = f"{kind} file {file}".lstrip()
    if not file.is_file():
        raise StopError(f"{label} does not exist; check the path")
    if _is_sql_file(file):
        return ast.Module([], [])
    try:
        with warnings.catch_warnings(action="ignore"):
            return ast.parse(file.read_bytes(), str(file))
    except SyntaxError as error:
        location = file if error.lineno is None else f"{file}:{error.lineno}"
        raise StopError(f"{location}: SyntaxError: {error.msg}; fix the file, then start again") from None
    except (OSError, ValueError, RecursionError, MemoryError) as error:
        raise StopError(f"{label} cannot be read: {error}") from None


def detect_file_kinds(file: Path) -> set[str]:
    """Return a set with "function", "job" or both. Raise StopError if the file holds neither."""
    tree = parse_source(file)
    if _is_sql_file(file):
        return {"job"}
    names = _find_edgewater_imports(tree)
    kinds = {names[called] for called in map(_get_dotted_name, _iter_callees(tree)) if called in names}
    if _APPLICATIONS & set(_iter_bound_names(tree.body)):
        kinds.add("function")
    if not kinds:
        raise StopError(
            f"{file} has nothing to run: looked for a function under @every(10), @on_topic(...) or @on_stream(...) of "
            "edgewater, a Flask or other WSGI application named app, and a Job; if it is defined in another of "
            f"your files, specify the kind: --functions {file} or --jobs {file}"
        )
    return kinds


def _iter_callees(tree: ast.Module) -> Iterator[ast.expr]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            yield node.func
        elif isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            yield from node.decorator_list


def _is_sql_file(file: Path) -> bool:
    return file.suffix.lower() == ".sql"


def _find_edgewater_imports(tree: ast.Module) -> dict[str, str]:
    """Map the names under which the file can call Edgewater's entry points to the kind of file that they indicate."""
    kind_by_name: dict[str, str] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and not node.level and (node.module or "").split(".")[0] in _PACKAGES:
            for alias in node.names:
                if alias.name == "*":
                    kind_by_name |= _CALLS
                elif alias.name in _CALLS:
                    kind_by_name[alias.asname or alias.name] = _CALLS[alias.name]
        elif isinstance(node, ast.Import):
            for alias in node.names:
                if alias.name.split(".")[0] in _PACKAGES:
                    kind_by_name |= {f"{alias.asname or alias.name}.{name}": kind for name, kind in _CALLS.items()}
    return kind_by_name


def _get_dotted_name(node: ast.expr) -> str:
    """Return `a.b.c` for a name or attribute expression, or "" for any other expression."""
    if isinstance(node, ast.Attribute):
        parent = _get_dotted_name(node.value)
        return f"{parent}.{node.attr}" if parent else ""
    return node.id if isinstance(node, ast.Name) else ""


def _iter_bound_names(body: list[ast.stmt]) -> Iterator[str]:
    """Yield the module-level names that `body` binds, including those inside `if`, `try` and `with`."""
    for node in body:
        if isinstance(node, ast.Assign):
            if not isinstance(node.value, ast.Constant):
                yield from (target.id for target in node.targets if isinstance(target, ast.Name))
        elif isinstance(node, ast.AnnAssign):
            if node.value is not None and isinstance(node.target, ast.Name):
                yield node.target.id
        elif isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            yield node.name
        elif isinstance(node, (ast.Import, ast.ImportFrom)):
            yield from (alias.asname or alias.name for alias in node.names)
        else:
            inner = [getattr(node, name, []) for name in ("body", "orelse", "finalbody")]
            inner += [handler.body for handler in getattr(node, "handlers", [])]
            if not isinstance(node, ast.ClassDef):
                for statements in inner:
                    yield from _iter_bound_names(statements)
