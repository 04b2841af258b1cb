"""List and parse the project's files for the repository checks. Git provides the list if it is available."""

import ast
import functools
import gc
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("edgewater", "edge_agent", "stream_jobs", "lake", "edgewater_server")
_GENERATED_FOLDERS = {
    ".git",
    ".venv",
    ".cache",
    "build",
    "dist",
    "__pycache__",
    ".mypy_cache",
    ".ruff_cache",
    ".pytest_cache",
}


@functools.cache
def project_files() -> tuple[Path, ...]:
    """Return the sorted absolute paths of all files of the project."""
    if shutil.which("git") is not None and (ROOT / ".git").exists():
        # It is safe to list another user's checkout, because nothing in it is executed.
        command = [
            "git",
            "-c",
            f"safe.directory={ROOT}",
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ]
        result = subprocess.run(command, cwd=ROOT, capture_output=True, check=True)
        names = result.stdout.decode().split("\0")
        paths = {ROOT / name for name in names if name}
    else:
        paths = {path for path in ROOT.rglob("*") if not _GENERATED_FOLDERS & set(path.relative_to(ROOT).parts)}
    return tuple(sorted(path for path in paths if path.is_file()))


def python_files(*folder_names: str) -> list[Path]:
    """Return the Python files under these folders."""
    folders = [ROOT / name for name in folder_names]
    return [
        path for path in project_files() if path.suffix == ".py" and any(folder in path.parents for folder in folders)
    ]


@functools.cache
def parse_file(path: Path) -> ast.Module:
    """Return a file's syntax tree, which all checks share."""
    tree = ast.parse(path.read_text("utf-8"), str(path))
    gc.freeze()  # Otherwise the garbage collector would spend more on the cached trees than parsing them again costs.
    return tree


def walk_statements(node: ast.AST) -> Iterator[ast.stmt]:
    """Yield all statements in the node at any depth, ten times faster than `ast.walk`."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for inner in getattr(node, field, ()):
            if isinstance(inner, ast.stmt):
                yield inner
            yield from walk_statements(inner)


def module_name(path: Path) -> str:
    """`edgewater/protocol/wire.py` -> `edgewater.protocol.wire`; a package's `__init__` -> the package."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


@functools.cache
def list_imports(path: Path) -> tuple[tuple[str, int], ...]:
    """Return each absolute import with its line. `from a import b` gives `a.b`, so that submodules are included."""
    return tuple(_imports(path))


def _imports(path: Path) -> Iterator[tuple[str, int]]:
    package = path.relative_to(ROOT).with_suffix("").parts[:-1]
    for node in walk_statements(parse_file(path)):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield alias.name, node.lineno
        elif isinstance(node, ast.ImportFrom):
            base = ".".join(package[: len(package) - node.level + 1]) if node.level else ""
            prefix = ".".join(filter(None, [base, node.module or ""]))
            for alias in node.names:
                yield f"{prefix}.{alias.name}", node.lineno


def relative(path: Path) -> str:
    """Return the path relative to the project's root."""
    return str(path.relative_to(ROOT))
