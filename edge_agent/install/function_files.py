"""Install function files with what their PEP 723 headers name, after checking that they load.

    functions/plain.py                          a file that needs nothing else
    functions/boiler.py -> boiler.d/boiler.py   a link to a file with includes or dependencies
    functions/boiler.d/                         that file, its included files and its packages

The launcher runs every `functions/*.py`, so included modules must not be there. Python finds them and the packages
because a function file's own folder is on `sys.path`.

Guarantees: the installed files change only after all new ones are complete, and those with `[tool.edgewater]` have
loaded. For any other file, an invalid header, a missing package or a failed check is only a warning: earlier releases
installed it, and it may load in the service. After a power cut, the launcher finds the old or the new file.

Limits: a file has LOAD_TIMEOUT_S to load. The check runs as the agent's user, but outside its systemd unit.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from edge_agent.functions.loader import check_syntax
from edge_agent.functions.supervision.exit_causes import describe_exit_status
from edgewater.errors import RejectError, StopError
from edgewater.scripts.header import ScriptHeader, read_header
from edgewater.scripts.includes import check_local_imports, expand_includes
from edgewater.system.files.durable_folders import make_folder, sync_folder

from .function_packages import install_packages
from .launch import FOLDER_SUFFIX, REPLACED_PREFIX
from .steps import FileOwner

LOAD_TIMEOUT_S = 120.0
_STAGING = ".new"
_OWN_TABLE = re.compile(rb"^#\s*\[tool\.edgewater\b", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class FunctionFile:
    """A function file to install. `included` has its other files by their relative paths."""

    path: Path
    header: ScriptHeader
    included: Mapping[str, Path]
    must_pass_checks: bool
    """True if the header has `[tool.edgewater]`. Any other header may have been written for uv."""

    @property
    def folder_name(self) -> str:
        return self.path.stem + FOLDER_SUFFIX

    @property
    def needs_folder(self) -> bool:
        """True if it always gets a folder. Any other file gets one only if pip installs something for it."""
        return self.must_pass_checks and bool(self.included or self.header.dependencies)

    def locate_staged(self, staging: Path) -> Path:
        """Return where the file's contents are in `staging`."""
        folder = staging / self.folder_name
        return (folder if folder.is_dir() else staging) / self.path.name


def read_function_files(paths: Sequence[Path], functions: Path, *, check_imports: bool) -> list[FunctionFile]:
    """Read the headers. Raise StopError or RejectError if a file is invalid or would lack one of the user's modules."""
    files = []
    for path in {path.name: path for path in paths}.values():
        check_syntax(path)
        has_own_table = _OWN_TABLE.search(path.read_bytes()) is not None
        try:
            header = read_header(path)
        except RejectError as error:
            if has_own_table:
                raise
            header = ScriptHeader(warning=f"{error}; the header is ignored")
        if header.warning:
            print(f"warning: {header.warning}", file=sys.stderr)
        must_pass_checks = has_own_table or bool(header.include or header.config)
        files.append(FunctionFile(path, header, expand_includes(path, header.include), must_pass_checks))
    if check_imports:
        _check_imports(files, functions)
    return files


def _check_imports(files: Sequence[FunctionFile], functions: Path) -> None:
    # Files without a folder of their own can import each other, and whatever the user has put beside them.
    shared = {file.path.name for file in files if not file.needs_folder}
    shared |= {str(path.relative_to(functions)) for path in functions.rglob("*.py")}
    for file in files:
        beside = [name for name in sorted(shared) if (file.path.resolve().parent / name).is_file()]
        try:
            check_local_imports(file.path, file.included if file.needs_folder else beside)
        except RejectError as error:
            if file.must_pass_checks:
                raise
            print(f"warning: {error}", file=sys.stderr)


def stage_functions(files: Sequence[FunctionFile], functions: Path, python: Path) -> None:
    """Copy the files, and install their packages for `python`, into a folder that the launcher ignores."""
    staging = functions / _STAGING
    make_folder(functions)
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir()
    for file in files:
        _stage_packages(file, functions, python)
        folder = file.locate_staged(staging).parent
        for name, source in {**file.included, file.path.name: file.path}.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, folder / name)
            (folder / name).chmod(0o755 if name in file.included and os.access(source, os.X_OK) else 0o644)


def _stage_packages(file: FunctionFile, functions: Path, python: Path) -> None:
    """Install the file's packages into its staged folder, which remains only if the file needs it."""
    folder = functions / _STAGING / file.folder_name
    folder.mkdir(exist_ok=True)
    try:
        install_packages(file.header, file.path, folder, python, prefer_system=not file.must_pass_checks)
    except StopError as error:
        # A file that has got its packages before must not lose them.
        if file.must_pass_checks or _links_into_folder(file, functions):
            raise
        print(f"warning: {error}", file=sys.stderr)
        shutil.rmtree(folder)
        return
    if not (file.needs_folder or any(folder.iterdir())):
        folder.rmdir()


def _links_into_folder(file: FunctionFile, functions: Path) -> bool:
    link = functions / file.path.name
    return link.is_symlink() and link.readlink() == Path(file.folder_name, file.path.name)


def check_functions_load(
    files: Sequence[FunctionFile],
    functions: Path,
    python: Path,
    owner: FileOwner | None,
    config: str,
    groups: Sequence[int] = (),
) -> list[str]:
    """Load each staged file with `python`, and return the failures. `config` is `function_config`.

    `groups` are the supplementary groups of `owner`. Raise StopError if a file with `[tool.edgewater]` fails.
    """
    failures = []
    for file in files:
        staged = file.locate_staged(functions / _STAGING)
        command: list[str | Path] = [python, "-I", "-B", "-m", f"{__package__}.load_check", staged]
        if staged.parent.name == _STAGING:
            command.append(functions)
        try:
            result = subprocess.run(
                command,
                input=config,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                encoding="utf-8",
                errors="replace",
                cwd="/",
                user=owner.user if owner else None,
                group=owner.group if owner else None,
                extra_groups=groups if owner else None,
                timeout=LOAD_TIMEOUT_S,
                check=False,
            )
            reason = result.returncode and (result.stdout.strip() or describe_exit_status(result.returncode))
        except subprocess.TimeoutExpired:
            reason = f"it is still loading after {LOAD_TIMEOUT_S:g} s"
        if reason and file.must_pass_checks:
            shutil.rmtree(functions / _STAGING)
            raise StopError(
                f"{file.path} cannot load: {reason}. No function file was installed. Fix it, add --hardware if it "
                "opens hardware, or add --no-check if it loads only in the service"
            )
        if reason:
            failures.append(f"{file.path} cannot load here: {reason}")
    return failures


def activate_functions(files: Sequence[FunctionFile], functions: Path) -> None:
    """Move the staged files into place."""
    staging = functions / _STAGING
    os.sync()
    for file in files:
        folder = functions / file.folder_name
        replaced = functions / (REPLACED_PREFIX + file.folder_name)
        had_folder = _links_into_folder(file, functions)
        has_folder = (staging / file.folder_name).is_dir()
        if folder.exists() and replaced.exists():
            shutil.rmtree(replaced)
        if has_folder:
            if folder.exists():
                # The user may have made a folder of that name, which must not be deleted.
                if not (folder / file.path.name).is_file():
                    raise StopError(f"{folder} is needed for the files of {file.path.name}; move it elsewhere")
                folder.rename(replaced)  # The launcher uses this one until the next rename.
            (staging / file.folder_name).rename(folder)
            (staging / file.path.name).symlink_to(Path(file.folder_name, file.path.name))
        (staging / file.path.name).replace(functions / file.path.name)
        if had_folder and not has_folder and folder.exists():
            folder.rename(replaced)
        sync_folder(functions)
        if replaced.exists():
            shutil.rmtree(replaced)
    shutil.rmtree(staging)
