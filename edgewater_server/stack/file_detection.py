"""Tells function files, job files and WSGI files apart by their source, without running any of it.

    kinds_of(Path("boiler.py"))      {"function"}

A file that calls `every`, `on_topic` or `on_stream` of Edgewater has functions, as has one with a WSGI application
named `app` or `application`; one that calls `Job`, or ends in `.sql`, has a job. What a file gets from helpers of its
own cannot be seen here: `--functions` and `--jobs` say it. The loaders in the files' own processes have the last word.
"""

from __future__ import annotations

import ast
import warnings
from collections.abc import Iterator
from pathlib import Path

from edgewater.errors import StopError

__all__ = ["kinds_of", "parsed"]

_CALLS = {"every": "function", "on_topic": "function", "on_stream": "function", "Job": "job"}
_PACKAGES = ("edgewater", "edge_agent", "stream_jobs")
_APPLICATIONS = {"app", "application"}


def parsed(file: Path, what: str = "") -> ast.Module:
    """The Python in a person's file, of which a query has none; StopError when it is not there or no Python."""
    named = f"{what} file {file}".lstrip()
    if not file.is_file():
        raise StopError(f"{named} does not exist; check the path")
    if _is_query(file):
        return ast.Module([], [])
    try:
        with warnings.catch_warnings(action="ignore"):
            return ast.parse(file.read_bytes(), str(file))
    except SyntaxError as error:
        place = file if error.lineno is None else f"{file}:{error.lineno}"
        raise StopError(f"{place}: SyntaxError: {error.msg}; fix the file, then start again") from None
    except (OSError, ValueError, RecursionError, MemoryError) as error:
        raise StopError(f"{named} cannot be read: {error}") from None


def kinds_of(file: Path) -> set[str]:
    """`function`, `job` or both; StopError for a file that is neither, with what was looked for."""
    tree = parsed(file)
    if _is_query(file):
        return {"job"}
    names = _our_names(tree)
    calls = (_dotted(node.func) for node in ast.walk(tree) if isinstance(node, ast.Call))
    found = {names[called] for called in calls if called in names}
    if _APPLICATIONS & set(_bound(tree.body)):
        found.add("function")
    if not found:
        raise StopError(
            f"{file} has nothing to run: looked for a function under @every(10), @on_topic(...) or @on_stream(...) of "
            "edgewater, a Flask or other WSGI application named app, and a Job; where one comes from another file of "
            f"yours, say which it is: --functions {file} or --jobs {file}"
        )
    return found


def _is_query(file: Path) -> bool:
    return file.suffix.lower() == ".sql"


def _our_names(tree: ast.Module) -> dict[str, str]:
    """How the file writes what it imports from us -> which kind of file calls it."""
    found: dict[str, str] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and not node.level and (node.module or "").split(".")[0] in _PACKAGES:
            for alias in node.names:
                if alias.name == "*":
                    found |= _CALLS
                elif alias.name in _CALLS:
                    found[alias.asname or alias.name] = _CALLS[alias.name]
        elif isinstance(node, ast.Import):
            for alias in node.names:
                if alias.name.split(".")[0] in _PACKAGES:
                    found |= {f"{alias.asname or alias.name}.{name}": kind for name, kind in _CALLS.items()}
    return found


def _dotted(node: ast.expr) -> str:
    """`a.b.c` for a name or an attribute of one; empty for anything else."""
    if isinstance(node, ast.Attribute):
        above = _dotted(node.value)
        return f"{above}.{node.attr}" if above else ""
    return node.id if isinstance(node, ast.Name) else ""


def _bound(body: list[ast.stmt]) -> Iterator[str]:
    """The names that the statements of a module bind, those below `if`, `try` and `with` too."""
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
                    yield from _bound(statements)
