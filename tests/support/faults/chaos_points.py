"""Find every crash point by parsing the product's source, so that new ones are tested automatically.

Three forms are recognised. `crash_point("name")` is one point. `crash_point(f"{point}.after")`, in a function with a
`point` parameter, is one point for each string passed as that parameter.
`crash_point(f"bridge.move.{name.lower()}.before")` is one point for each value that VALUES lists for the expression.
Any other form is an error, so that no point goes untested.
"""

import ast
import functools
import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.processes import ROOT

PACKAGES = ("edgewater", "edge_agent", "stream_jobs", "lake", "edgewater_server")
_POINT = re.compile(r"[a-z_]+\.[a-z_]+")
_MAY_HAVE_POINTS = re.compile(r'crash_point\(|"[a-z_]+\.[a-z_]+",?\s*\)')
"""Selects the files that are worth parsing, because parsing the whole source takes seconds."""
VALUES = {"name.lower()": ("out", "in"), "header.kind.name.lower()": ("out", "in")}


@dataclass(frozen=True, order=True, slots=True)
class CrashPoint:
    """A crash point's name and the files that contain it, relative to the repository root."""

    name: str
    files: tuple[str, ...]


@functools.cache
def crash_points() -> list[CrashPoint]:
    """Return all crash points, sorted by name."""
    sources = {path: path.read_text("utf-8") for package in PACKAGES for path in sorted((ROOT / package).rglob("*.py"))}
    return points_in({path: text for path, text in sources.items() if _MAY_HAVE_POINTS.search(text)})


def points_in(sources: dict[Path, str]) -> list[CrashPoint]:
    """Return the crash points in these sources. Raise ValueError for a call whose names cannot be determined."""
    trees = {path: ast.parse(text) for path, text in sources.items()}
    prefixes = sorted(set(itertools.chain.from_iterable(map(_find_prefixes, trees.values()))))
    files_by_point: dict[str, set[str]] = {}
    for path, tree in trees.items():
        for call in _calls(tree, "crash_point"):
            try:
                names = list(_names(call.args[0], prefixes))
            except ValueError as error:
                raise ValueError(f"{path}:{call.lineno}: {error}") from None
            for name in names:
                files_by_point.setdefault(name, set()).add(path.relative_to(ROOT).as_posix())
    return [CrashPoint(name, tuple(sorted(files))) for name, files in sorted(files_by_point.items())]


def _calls(tree: ast.AST, name: str) -> Iterator[ast.Call]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == name:
            yield node


def _find_prefixes(tree: ast.AST) -> Iterator[str]:
    """Yield the crash point prefixes, such as `lake.decide`, that are the last argument of `add` or `create`."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in ("add", "create"):
            last = node.args[-1] if node.args else None
            if isinstance(last, ast.Constant) and isinstance(last.value, str) and _POINT.fullmatch(last.value):
                yield last.value


def _names(argument: ast.expr, prefixes: list[str]) -> Iterator[str]:
    if isinstance(argument, ast.Constant) and isinstance(argument.value, str):
        yield argument.value
        return
    if not isinstance(argument, ast.JoinedStr):
        raise ValueError(f"crash_point({ast.unparse(argument)}) is neither a text nor an f-string")
    parts: list[tuple[str, ...]] = []
    for part in argument.values:
        if isinstance(part, ast.Constant):
            parts.append((str(part.value),))
            continue
        assert isinstance(part, ast.FormattedValue)
        text = ast.unparse(part.value)
        values = tuple(prefixes) if text == "point" else VALUES.get(text, ())
        if not values:
            raise ValueError(
                f"crash_point with {{{text}}}: say in tests/support/faults/chaos_points.py what that may be"
            )
        parts.append(values)
    yield from ("".join(combination) for combination in itertools.product(*parts))
