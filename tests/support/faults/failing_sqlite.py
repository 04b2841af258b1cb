"""Pass every open, write, truncate, sync and delete that SQLite performs through a test hook.

While a watch is active, a custom VFS (SQLite's file layer) is the default and forwards allowed calls to the system VFS.
The `sqlite3` module is unmodified. Directory syncs happen inside the system VFS, so they are detected by replacing its
`openDirectory` system call (https://www.sqlite.org/c3ref/vfs.html).

Only one hook can be active at a time. Connections opened during a watch keep working after it ends.
"""

import _sqlite3
import ctypes
import errno
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

SqliteHook = Callable[[str, str], bool]
"""Called with (operation, path) before each operation. True allows it, False skips it, and OSError fails it.

The operations are open, write, truncate, sync, sync-folder (of the folder that holds the path) and unlink.
"""

_METHODS, _VFS_POINTERS = 19, 21
_CLOSE, _WRITE, _TRUNCATE, _SYNC = 1, 3, 4, 5
_OPEN, _DELETE, _SET_CALL, _GET_CALL = 5, 6, 18, 19
_FULL, _CANTOPEN, _IOERR = 13, 14, 10
_CODES = {
    "write": _IOERR | 3 << 8,
    "sync": _IOERR | 4 << 8,
    "truncate": _IOERR | 6 << 8,
    "unlink": _IOERR | 10 << 8,
    "open": _CANTOPEN,
    "sync-folder": _CANTOPEN,
}
_P, _I, _L, _S = ctypes.c_void_p, ctypes.c_int, ctypes.c_int64, ctypes.c_char_p
_Close = ctypes.CFUNCTYPE(_I, _P)
_Write = ctypes.CFUNCTYPE(_I, _P, _P, _I, _L)
_Truncate = ctypes.CFUNCTYPE(_I, _P, _L)
_Sync = ctypes.CFUNCTYPE(_I, _P, _I)
_Open = ctypes.CFUNCTYPE(_I, _P, _P, _P, _I, _P)
_Delete = ctypes.CFUNCTYPE(_I, _P, _S, _I)
_OpenDirectory = ctypes.CFUNCTYPE(_I, _S, ctypes.POINTER(_I))
_SetCall = ctypes.CFUNCTYPE(_I, _P, _S, _P)
_GetCall = ctypes.CFUNCTYPE(_P, _P, _S)


@dataclass
class _File:
    path: str
    methods: int


@dataclass
class _Shim:
    """The custom VFS. It is registered once per process and never removed, because files may outlive the watch."""

    hook: SqliteHook | None = None
    error: BaseException | None = None
    files: dict[int, _File] = field(default_factory=dict)
    tables: dict[int, Any] = field(default_factory=dict)
    live_buffers: list[Any] = field(default_factory=list)
    library: Any = None
    real: Any = None
    vfs: Any = None
    directory_call: int = 0

    def call_hook(self, operation: str, path: str) -> int | None:
        """Return 0 to perform the operation, None to skip it and report success, or an SQLite error code."""
        if self.hook is None:
            return 0
        try:
            return 0 if self.hook(operation, path) else None
        except OSError as error:
            return _FULL if error.errno == errno.ENOSPC and operation == "write" else _CODES[operation]
        except BaseException as error:  # noqa: BLE001 - it cannot pass through C, so it is raised later
            self.error = self.error or error
            return _IOERR


_shim = _Shim()


def _pointers(address: int, count: int) -> Any:
    return (ctypes.c_void_p * count).from_address(address)


def _intercept_file(file: int, path: str) -> None:
    """Replace the method table of a newly opened file with the intercepting one."""
    slot = _pointers(file, 1)
    real = slot[0]
    if real is None:
        return
    table = _shim.tables.get(real)
    if table is None:
        table = (ctypes.c_void_p * _METHODS)(*_pointers(real, _METHODS))
        for index, function in ((_CLOSE, _close), (_WRITE, _write), (_TRUNCATE, _truncate), (_SYNC, _sync)):
            table[index] = ctypes.cast(function, _P).value
        _shim.tables[real] = table
    _shim.files[file] = _File(path, real)
    slot[0] = ctypes.addressof(table)


def _method(file: int, index: int, prototype: Any) -> Any:
    return prototype(_pointers(_shim.files[file].methods, _METHODS)[index])


@_Open  # type: ignore[untyped-decorator]
def _open(_vfs: int, name: int | None, file: int, flags: int, out: int) -> int:
    path = ctypes.string_at(name).decode() if name else ""
    if path and _shim.call_hook("open", path):
        _pointers(file, 1)[0] = None
        return _CANTOPEN
    code = int(_Open(_pointers(_shim.real, _VFS_POINTERS)[_OPEN])(_shim.real, name, file, flags, out))
    if code == 0 and path:
        _intercept_file(file, path)
    return code


@_Delete  # type: ignore[untyped-decorator]
def _delete(_vfs: int, name: bytes, sync: int) -> int:
    refused = _shim.call_hook("unlink", name.decode())
    if refused != 0:
        return refused or 0
    return int(_Delete(_pointers(_shim.real, _VFS_POINTERS)[_DELETE])(_shim.real, name, sync))


@_Close  # type: ignore[untyped-decorator]
def _close(file: int) -> int:
    open_file = _shim.files[file]
    call = _method(file, _CLOSE, _Close)
    _pointers(file, 1)[0] = open_file.methods
    del _shim.files[file]
    return int(call(file))


@_Write  # type: ignore[untyped-decorator]
def _write(file: int, data: int, count: int, offset: int) -> int:
    refused = _shim.call_hook("write", _shim.files[file].path)
    return (refused or 0) if refused != 0 else int(_method(file, _WRITE, _Write)(file, data, count, offset))


@_Truncate  # type: ignore[untyped-decorator]
def _truncate(file: int, size: int) -> int:
    refused = _shim.call_hook("truncate", _shim.files[file].path)
    return (refused or 0) if refused != 0 else int(_method(file, _TRUNCATE, _Truncate)(file, size))


@_Sync  # type: ignore[untyped-decorator]
def _sync(file: int, flags: int) -> int:
    refused = _shim.call_hook("sync", _shim.files[file].path)
    return (refused or 0) if refused != 0 else int(_method(file, _SYNC, _Sync)(file, flags))


@_OpenDirectory  # type: ignore[untyped-decorator]
def _open_directory(name: bytes, descriptor: Any) -> int:
    # SQLite ignores a folder that it cannot open, so this error only makes it skip the sync.
    if _shim.call_hook("sync-folder", name.decode()) != 0:
        return _CANTOPEN
    return int(_OpenDirectory(_shim.directory_call)(name, descriptor))


def _get_shim() -> _Shim:
    if _shim.library is None:
        library = _shim.library = ctypes.CDLL(_sqlite3.__file__)
        library.sqlite3_vfs_find.restype = _P
        library.sqlite3_vfs_register.argtypes = [_P, _I]
        _shim.real = library.sqlite3_vfs_find(None)
        vfs = (ctypes.c_void_p * _VFS_POINTERS)(*_pointers(_shim.real, _VFS_POINTERS))
        name = ctypes.create_string_buffer(b"edgewater-watched")
        # iVersion and szOsFile share the first word, mxPathname and padding the second; then pNext, zName, pAppData.
        vfs[2], vfs[3] = None, ctypes.addressof(name)
        vfs[_OPEN], vfs[_DELETE] = ctypes.cast(_open, _P).value, ctypes.cast(_delete, _P).value
        _shim.vfs, _shim.live_buffers = vfs, [name]
        real = _pointers(_shim.real, _VFS_POINTERS)
        _shim.directory_call = int(_GetCall(real[_GET_CALL])(_shim.real, b"openDirectory"))
    return _shim


def _set_directory_call(address: int | None) -> None:
    _SetCall(_pointers(_shim.real, _VFS_POINTERS)[_SET_CALL])(_shim.real, b"openDirectory", address)


@contextmanager
def watch_sqlite(hook: SqliteHook) -> Iterator[None]:
    """Pass all file operations of connections opened in this block through `hook`, from any thread."""
    shim = _get_shim()
    assert shim.hook is None, "one watch at a time"
    shim.hook, shim.error = hook, None
    shim.library.sqlite3_vfs_register(ctypes.addressof(shim.vfs), 1)
    _set_directory_call(ctypes.cast(_open_directory, _P).value)
    try:
        yield
    finally:
        shim.hook = None
        shim.library.sqlite3_vfs_register(shim.real, 1)
        _set_directory_call(None)
    if shim.error is not None:
        raise shim.error
