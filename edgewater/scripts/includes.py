"""Expand the `include` patterns of a function file, and find local modules that it imports but does not include.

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
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath

from edgewater.errors import RejectError, quote_value

__all__ = ["check_local_imports", "expand_includes"]

_ALWAYS_INSTALLED = frozenset({*sys.stdlib_module_names, "edge_agent", "edgewater", "msgspec", "paho"})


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
    paths = map(PurePosixPath, glob.iglob(pattern, root_dir=folder, recursive=True))
    return [str(path) for path in paths if "__pycache__" not in path.parts and not (folder / path).is_dir()]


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
        for line, parts in _list_imports(script.parent, name):
            for module_file in _find_module_files(script.parent, parts):
                if module_file not in shipped:
                    raise RejectError(
                        f"{name}:{line} imports {module_file}, which would be missing on the device; add it to the "
                        f"header of {script.name}:\n# /// script\n# [tool.edgewater]\n"
                        f'# include = ["{module_file}"]\n# ///'
                    )


def _list_imports(folder: Path, name: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the line and the parts of the absolute dotted name of everything that the file imports."""
    try:
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse((folder / name).read_bytes())
    except (SyntaxError, ValueError, RecursionError):
        return  # Loading the file reports this, with the device's version of Python.
    package = PurePosixPath(name).parent.parts
    for node in _walk_required(tree):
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
