"""Find the files that make up one version of a job: its source, its local modules, and data files such as models.

A data file is one that the job opens for reading while it loads, which Python reports as an audit event. Native
libraries open files without such an event, and a step may load its model at its first call. So a file also counts if
a string in the job's code names it, and that name looks like a model's. A file that the job writes never counts,
because the job would keep reloading itself.

Limits: a job has at most DATA_FILES_MAX data files. Only the job that a process loaded last is observed.
"""

import ast
import contextlib
import hashlib
import inspect
import logging
import os
import re
import sys
import sysconfig
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from edgewater.scripts.includes import read_local_modules
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files.data_file_lists import write_data_file_list

_log = logging.getLogger("edgewater.worker")

DATA_FILES_MAX = 1000
_MODEL_NAME = re.compile(
    r"(\.(cbm|gguf|h5|joblib|keras|model|np[yz]|onnx|pb|pickle|pkl|pth?|safetensors|skops|tflite|ubj)"
    r"|model[^.]*\.(bin|json|txt))\Z",
    re.IGNORECASE,
)
_PATH_CHARACTERS_MAX = 1000
_SYSTEM_FOLDERS = ("/proc", "/sys", sysconfig.get_path("stdlib"))
_LIBRARY_FOLDER_NAMES = frozenset(("site-packages", "dist-packages"))
_IGNORED_READERS = ("importlib._bootstrap", "_frozen_importlib", "zipimport", "linecache", "edgewater.", "lake.")
"""These modules read code, or the lake's files, which change all the time."""

_observed: list[JobFiles] = []


class JobFiles:
    """The files of the job in `script`, whose content is `source`. If `list_folder` is given, `up` finds them there."""

    def __init__(self, script: Path, source: bytes, list_folder: Path | None = None) -> None:
        modules = read_local_modules(script, source)
        self._script = script
        self._list_folder = list_folder
        self._sources = {modules.folder / name: text for name, text in modules.sources.items() if text is not None}
        self._sources[script.resolve()] = source
        self._data_files: dict[Path, FileVersion] = {}
        self._written: set[Path] = set()
        self._is_loading = False

    @contextlib.contextmanager
    def observe_loading(self) -> Iterator[None]:
        """Wrap the execution of the job file."""
        for module, source in self._sources.items():
            for path in find_named_models(source, module.parent):
                self._add_data_file(path)

        if not _observed:
            sys.addaudithook(_on_audit_event)  # A hook cannot be removed, so all jobs share one.
        _observed[:] = [self]
        self._is_loading = True
        try:
            yield
        finally:
            self._is_loading = False
            self._write_list()

    def compute_version(self) -> str:
        """Return a digest of the content that was loaded."""
        digests = [hashlib.sha256(source).hexdigest() for _, source in sorted(self._sources.items())]
        digests += [_hash_data_file(path, version) for path, version in sorted(self._data_files.items())]
        return hashlib.sha256(" ".join(digests).encode()).hexdigest()

    def on_read(self, name: str) -> None:
        if self._is_loading and _is_called_by_job():
            self._add_data_file(Path(os.path.abspath(name)))

    def on_write(self, name: str) -> None:
        path = Path(os.path.abspath(name))
        if self._is_loading:
            self._written.add(path)
            self._data_files.pop(path, None)
        elif path in self._data_files:
            self._data_files.pop(path, None)
            self._write_list()

    def _add_data_file(self, path: Path) -> None:
        if path in self._written or _is_installed(path) or len(self._data_files) >= DATA_FILES_MAX:
            return
        # A missing file counts, because the job may be waiting for its first model.
        if os.path.isfile(path) or not os.path.exists(path):
            self._data_files.setdefault(path, file_version(path))

    def _write_list(self) -> None:
        if self._list_folder is None:
            return
        try:
            write_data_file_list(self._list_folder, self._script, dict(self._data_files))
        except OSError as error:
            _log.warning("%s may not be reloaded when its data files change: %s", self._script, error)


def _on_audit_event(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "os.rename":
        _observed[0].on_write(os.fsdecode(arguments[1]))
    elif event == "open" and not isinstance(arguments[0], int):
        name, _, flags = arguments
        if flags & (os.O_WRONLY | os.O_RDWR):
            _observed[0].on_write(os.fsdecode(name))
        else:
            _observed[0].on_read(os.fsdecode(name))


def _is_called_by_job() -> bool:
    """Return True if the top level of a user's module has made the current call, and not a library's import."""
    frame = inspect.currentframe()
    while frame is not None:
        if str(frame.f_globals.get("__name__")).startswith(_IGNORED_READERS):
            return False
        if frame.f_code.co_name == "<module>":
            return not _is_installed(Path(frame.f_code.co_filename))
        frame = frame.f_back
    return False


def _is_installed(path: Path) -> bool:
    """Return True if the file belongs to the system, to Python or to a library."""
    is_in_library = not _LIBRARY_FOLDER_NAMES.isdisjoint(path.parts)
    return is_in_library or any(path.is_relative_to(folder) for folder in _SYSTEM_FOLDERS)


def find_named_models(source: bytes, folder: Path) -> Iterator[Path]:
    """Yield the models that strings in `source` name: in `folder`, the current folder, or one that a string names."""
    strings = _list_short_strings(source)
    names = [text for text in strings if _MODEL_NAME.search(text)]
    if not names:
        return

    candidates = {base / text for base in (folder, Path()) for text in ("", *strings)}
    for parent in filter(os.path.isdir, candidates):
        for name in names:
            if os.path.isfile(parent / name):
                yield Path(os.path.abspath(parent / name))


def _list_short_strings(source: bytes) -> set[str]:
    try:
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse(source)
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return set()  # Loading the file reports this.
    constants = [node.value for node in ast.walk(tree) if isinstance(node, ast.Constant)]
    return {value for value in constants if isinstance(value, str) and len(value) <= _PATH_CHARACTERS_MAX}


def _hash_data_file(path: Path, loaded: FileVersion) -> str:
    """Return a digest of the file. If the content that was loaded cannot be read any more, its version stands in."""
    try:
        with path.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
    except OSError:
        return str(loaded)
    return digest if file_version(path) == loaded else str(loaded)
