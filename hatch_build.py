"""Leave internal docstrings out of the wheel, so that `pip install` stays within a device's disk budget.

A device gets the server's packages too, and pip stores each docstring twice, in the source and in the bytecode. The
public functions and classes keep theirs, and all lines keep their numbers. An editable installation is not changed.
"""

from __future__ import annotations

import ast
import shutil
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SERVER_PACKAGES = ("edgewater_server", "lake", "stream_jobs")
SHARED_PACKAGES = ("edgewater/file_formats", "edgewater/protocol", "edgewater/system", "edgewater/tls")
API_MODULES = (
    "lake.api",
    "lake.handle",
    "lake.internal_snapshot",
    "lake.query.result",
    "lake.snapshot",
    "lake.user_transactions.commit",
    "lake.user_transactions.transaction",
    "stream_jobs.jobs.job",
    "stream_jobs.testing",
)
"""The modules that define the Python API. Users read their functions' docstrings with `help()`."""
EXAMPLES = "plant_files"
"""The folder with the files that the demo leaves for the user to edit."""


def strip_docstrings(source: str, *, of_functions: bool) -> str:
    """Return `source` with empty lines in place of the module's docstring, and optionally of its functions'."""
    tree = ast.parse(source)
    owners: list[ast.Module | ast.FunctionDef | ast.AsyncFunctionDef] = [tree]
    if of_functions:
        owners += (node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
    lines = source.split("\n")
    for owner in owners:
        if len(owner.body) > 1 and ast.get_docstring(owner) is not None:
            docstring = owner.body[0]
            for number in range(docstring.lineno - 1, docstring.end_lineno or docstring.lineno):
                lines[number] = ""
    return "\n".join(lines)


class DocstringHook(BuildHookInterface):
    """Replaces the internal modules in the wheel with stripped copies."""

    _folder = ""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Write the copies."""
        if version == "editable":
            return
        self._folder = tempfile.mkdtemp(prefix="edgewater-wheel-")
        for package in (*SERVER_PACKAGES, *SHARED_PACKAGES):
            for path in Path(self.root, package).rglob("*.py"):
                name = path.relative_to(self.root)
                if path.name == "__init__.py" or EXAMPLES in name.parts:
                    continue
                copy = Path(self._folder, name)
                copy.parent.mkdir(parents=True, exist_ok=True)
                source = path.read_text("utf-8")
                is_api = ".".join(name.with_suffix("").parts) in API_MODULES
                copy.write_text(strip_docstrings(source, of_functions=not is_api), "utf-8")
                build_data["force_include"][str(copy)] = name.as_posix()

    def finalize(self, *_: Any) -> None:
        """Delete the copies."""
        if self._folder:
            shutil.rmtree(self._folder)
