"""Intercept the file system calls of unmodified product code.

Inside `watch_files`, calls that open or change files under one directory go to a hook first. The hook can allow the
call, skip it or raise OSError. Writes by native libraries (deltalake, DuckDB) are seen only when the product syncs
them. Reads are not intercepted, and only one watch can be active at a time.
"""

import io
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import patch

from tests.support.faults.failing_sqlite import watch_sqlite

_PACKAGES = ("edgewater", "edge_agent", "stream_jobs", "lake", "edgewater_server")
_HELPERS = frozenset({"_sync_path", "sync_path", "sync_folder", "_write_synced", "open_replacement", "_create_file"})


@dataclass(frozen=True, slots=True)
class Call:
    """A file system call that is about to be made.

    The operations are open, write, truncate, sync, sync-folder, rename, link, unlink, mkdir and rmdir. `path` is
    absolute. `site` is the calling function of the product, or `sqlite <name of the file>`.
    """

    operation: str
    path: str
    site: str


Hook = Callable[[Call], bool]
"""A hook returns True to allow the call or False to skip it and report success. It raises OSError to fail it."""


def _site() -> str:
    frame: FrameType | None = sys._getframe(2)
    best = ""
    while frame is not None:
        module = str(frame.f_globals.get("__name__", ""))
        name = frame.f_code.co_qualname
        if module.partition(".")[0] in _PACKAGES:
            best = f"{module}:{name}"
            if frame.f_code.co_name not in _HELPERS:
                return best
        frame = frame.f_back
    return best or "test"


def _descriptor_path(descriptor: int) -> str:
    try:
        return os.readlink(f"/proc/self/fd/{descriptor}").removesuffix(" (deleted)")
    except OSError:
        return ""


class _Layer:
    """Holds the replacement functions and the real ones."""

    def __init__(self, root: Path, hook: Hook) -> None:
        self.root = f"{os.path.abspath(root)}/"
        self.hook = hook
        self.lock = threading.RLock()
        self.inside = False

    def allows(self, operation: str, path: str, site: str = "") -> bool:
        """Return True if the call should be made. Calls that the hook itself makes are always allowed."""
        if not path.startswith(self.root) and f"{path}/" != self.root:
            return True
        with self.lock:
            if self.inside:
                return True
            self.inside = True
            try:
                return self.hook(Call(operation, path, site or _site()))
            finally:
                self.inside = False

    def allows_sqlite(self, operation: str, path: str) -> bool:
        """Like `allows`, but for a call that SQLite makes."""
        if path.endswith("-shm"):
            return True
        where = os.path.dirname(path) if operation == "sync-folder" else path
        return self.allows(operation, where, f"sqlite {os.path.basename(path)}")

    def on_descriptor(self, operation: str, real: Callable[..., Any]) -> Callable[..., Any]:
        def wrapper(descriptor: int, *rest: Any) -> Any:
            path = _descriptor_path(descriptor)
            name = operation
            if operation == "sync" and os.path.isdir(path):
                name = "sync-folder"
            if self.allows(name, path):
                return real(descriptor, *rest)
            return None

        return wrapper

    def on_path(self, operation: str, real: Callable[..., Any]) -> Callable[..., Any]:
        def wrapper(path: Any, *rest: Any, **keywords: Any) -> Any:
            if isinstance(path, int):
                return real(path, *rest, **keywords)
            folder = keywords.get("dir_fd", keywords.get("src_dir_fd"))
            where = os.path.join(_descriptor_path(folder), os.fspath(path)) if folder is not None else os.fspath(path)
            if isinstance(where, bytes):
                where = os.fsdecode(where)
            # A rename or a link is reported under its new name.
            where = os.fspath(rest[0]) if operation in ("rename", "link") and rest else where
            if self.allows(operation, os.path.abspath(where)):
                return real(path, *rest, **keywords)
            return None

        return wrapper

    def open_file(self, real: Callable[..., Any]) -> Callable[..., Any]:
        layer = self

        class WatchedFile(io.FileIO):
            def write(self, data: Any) -> int:
                return super().write(data) if layer.allows("write", _descriptor_path(self.fileno())) else len(data)

        def wrapper(file: Any, mode: str = "r", buffering: int = -1, *rest: Any, **keywords: Any) -> Any:
            is_descriptor = isinstance(file, int)
            path = _descriptor_path(file) if is_descriptor else os.path.abspath(os.fspath(file))
            if not path.startswith(self.root):
                return real(file, mode, buffering, *rest, **keywords)
            if not is_descriptor:
                self.allows("open", path)
            if "b" not in mode or not set(mode) & set("wxa"):
                return real(file, mode, buffering, *rest, **keywords)
            raw = WatchedFile(file if is_descriptor else path, mode.replace("b", ""))
            return raw if buffering == 0 else io.BufferedWriter(raw)

        return wrapper


@contextmanager
def watch_files(root: Path, hook: Hook) -> Iterator[None]:
    """Pass every call on files below `root`, from any thread of this process, through `hook` first."""
    layer = _Layer(root, hook)
    with ExitStack() as stack:
        for name, operation in (
            ("fsync", "sync"),
            ("fdatasync", "sync"),
            ("pwritev", "write"),
            ("pwrite", "write"),
            ("write", "write"),
            ("ftruncate", "truncate"),
        ):
            stack.enter_context(patch.object(os, name, layer.on_descriptor(operation, getattr(os, name))))
        for name, operation in (
            ("open", "open"),
            ("rename", "rename"),
            ("replace", "rename"),
            ("link", "link"),
            ("unlink", "unlink"),
            ("remove", "unlink"),
            ("mkdir", "mkdir"),
            ("rmdir", "rmdir"),
        ):
            stack.enter_context(patch.object(os, name, layer.on_path(operation, getattr(os, name))))
        stack.enter_context(patch.object(io, "open", layer.open_file(io.open)))
        stack.enter_context(watch_sqlite(layer.allows_sqlite))
        yield
