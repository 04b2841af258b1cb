"""Import a user's modules from their last good copies (see `last_good_files.py`).

A copied module keeps the `__file__` of its original, and its folder keeps its place on the import path. A module that
has no copy is imported from the folder as usual.
"""

from __future__ import annotations

import importlib
import importlib.util
import linecache
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from importlib import machinery
from types import CodeType, ModuleType

import msgspec

_FILE_LOADERS = (
    (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
    (machinery.SourceFileLoader, machinery.SOURCE_SUFFIXES),
    (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
)
_sources: dict[str, bytes | None] = {}
"""The copies by the paths of their originals. None hides a file that the last good version did not have."""
_folders: set[str] = set()
_imported_packages: set[str] = set()
"""The top-level names of the modules that were imported from copies."""


def encode_copies(sources: Mapping[str, bytes | None], imports_to_check: Sequence[str]) -> bytes:
    """Pack modules, by their paths from the importing file's folder, so that they are replaced all at once."""
    return msgspec.msgpack.encode((dict(sources), list(imports_to_check)))


def install_copies(folder: str, encoded: bytes) -> list[str]:
    """Import the modules in `folder` from these copies from now on. Return the names for `check_imports`."""
    relative_sources, imports_to_check = msgspec.msgpack.decode(encoded)
    sources = {os.path.join(folder, name): source for name, source in relative_sources.items()}
    if any(_sources.get(path, source) != source for path, source in sources.items()):
        _forget_imported_copies()
    _sources.update(sources)

    _folders.add(folder)
    for name, source in relative_sources.items():
        while source is not None and (name := os.path.dirname(name)):
            _folders.add(os.path.join(folder, name))
    if _create_finder not in sys.path_hooks:
        sys.path_hooks.insert(0, _create_finder)
    for known_folder in _folders:
        sys.path_importer_cache.pop(known_folder, None)
    return list(imports_to_check)


def check_imports(names: Iterable[str]) -> None:
    """Import each dotted name now. Its last part may be a module or anything that a module defines."""
    for name in names:
        parent, _, last = name.rpartition(".")
        if parent:
            module = importlib.import_module(parent)
            if last == "*" or hasattr(module, last):
                continue
            if not hasattr(module, "__path__") or importlib.util.find_spec(name) is None:
                raise ImportError(f"cannot import name {last!r} from {parent!r}")
        importlib.import_module(name)


def remember_lines(path: str, source: bytes) -> None:
    """Make tracebacks quote the lines that run, not those saved since."""
    lines = [f"{line}\n" for line in importlib.util.decode_source(source).split("\n")]
    linecache.cache[path] = (len(source), None, lines, path)  # An entry without a time never expires.


def _forget_imported_copies() -> None:
    """Let a process that loads a file again, as the alarms service does, import the new modules too."""
    for name in list(sys.modules):
        if name.partition(".")[0] in _imported_packages:
            del sys.modules[name]
    _imported_packages.clear()


def _create_finder(folder: str) -> _CopyFinder:
    if folder not in _folders:
        raise ImportError(f"{folder} has no copies")  # Python then tries the next path hook.
    return _CopyFinder(folder, *_FILE_LOADERS)


class _CopyLoader(machinery.SourceFileLoader):
    def get_code(self, name: str) -> CodeType:
        _imported_packages.add(name.partition(".")[0])
        source = _sources[self.path] or b""
        code = compile(source, self.path, "exec", dont_inherit=True)
        remember_lines(self.path, source)
        return code


class _CopyFinder(machinery.FileFinder):
    def find_spec(self, name: str, target: ModuleType | None = None) -> machinery.ModuleSpec | None:
        stem = os.path.join(self.path, name.rpartition(".")[2])
        for path in (os.path.join(stem, "__init__.py"), f"{stem}.py"):
            if _sources.get(path) is not None:
                return importlib.util.spec_from_file_location(name, path, loader=_CopyLoader(name, path))

        if stem in _folders:  # This is a package without `__init__.py`.
            spec = machinery.ModuleSpec(name, None)
            spec.submodule_search_locations = [stem]
            return spec

        saved = super().find_spec(name, target)
        return None if saved is not None and saved.origin in _sources else saved
