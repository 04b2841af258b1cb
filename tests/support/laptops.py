"""Run a Python script as if this machine were a Mac or ran Windows.

    python -P tests/support/laptops.py win32 script.py ARGUMENT...

Edgewater's own modules then see only the modules and names that the platform has, according to the stubs of the
standard library that mypy ships (typeshed). Files below /proc and /sys do not exist for them. As on Windows,
they cannot open a folder, or sync a file that is open only for reading. Other libraries see the real system.

`create_mac_python()` returns an interpreter whose child processes are imitated too.

This finds the use of what a platform lacks. It does not show how libraries, paths or open files behave there.
"""

import ast
import builtins
import errno
import fcntl
import importlib.util
import os
import runpy
import sys
import sysconfig
from pathlib import Path
from types import ModuleType, SimpleNamespace

PLATFORMS = ("darwin", "win32")
_OWN_PACKAGES = ("edgewater", "edge_agent", "stream_jobs", "lake", "edgewater_server")
_PLATFORM_MODULES = (
    "errno",
    "fcntl",
    "grp",
    "mmap",
    "os",
    "pwd",
    "resource",
    "select",
    "signal",
    "socket",
    "termios",
    "time",
)
_LINUX_FOLDERS = ("/proc/", "/sys/", f"/dev/shm/edgewater-{os.getuid()}/")  # noqa: S108 - it is hidden, not used


def laptop_command(platform: str, *arguments: str | Path) -> list[str]:
    """Return the command line that runs a script, or `-m MODULE`, on the imitated platform."""
    return [sys.executable, "-P", __file__, platform, *map(str, arguments)]


def create_mac_python(folder: Path) -> Path:
    """Return the interpreter of a new environment with our packages, which imitates macOS even under `-I`."""
    import venv

    venv.create(folder, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": folder}))
    (packages / "imitated_laptop.py").symlink_to(__file__)
    (packages / "imitation.pth").write_text(
        f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n"
        f"import imitated_laptop; imitated_laptop.imitate('darwin', {_find_all_missing_names('darwin')!r})\n"
    )
    return folder / "bin" / "python"


def _find_all_missing_names(platform: str) -> dict[str, tuple[set[str], bool]]:
    return {module: find_missing_names(module, platform) for module in _PLATFORM_MODULES}


def find_missing_names(module: str, platform: str) -> tuple[set[str], bool]:
    """Return the names that `module` has on Linux but not on `platform`, and whether the whole module is missing."""
    stubs = Path(importlib.util.find_spec("mypy").origin).parent / "typeshed" / "stdlib"
    stub = stubs / module / "__init__.pyi" if (stubs / module).is_dir() else stubs / f"{module}.pyi"
    body = ast.parse(stub.read_text("utf-8")).body
    on_linux = _find_defined_names(body, "linux")
    on_platform = _find_defined_names(body, platform)
    return on_linux - on_platform, not on_platform


def _find_defined_names(body: list[ast.stmt], platform: str) -> set[str]:
    system = SimpleNamespace(platform=platform, version_info=sys.version_info)
    names = set()
    for node in body:
        if isinstance(node, ast.If):
            holds = eval(ast.unparse(node.test), {"sys": system})  # noqa: S307 - a stub's test of the platform
            names |= _find_defined_names(node.body if holds else node.orelse, platform)
        elif isinstance(node, ast.FunctionDef | ast.ClassDef):
            names.add(node.name)
        elif isinstance(node, ast.AnnAssign):
            names.add(node.target.id)
        elif isinstance(node, ast.Assign):
            names.update(target.id for target in node.targets)
        elif isinstance(node, ast.ImportFrom):
            names.update(alias.name for alias in node.names if alias.asname == alias.name)
    return {name for name in names if not name.startswith("_")}


class _PlatformModule(ModuleType):
    """A view of a real module without the `hidden` names, and with some names replaced."""

    def __init__(self, real, hidden, **replaced):
        super().__init__(real.__name__)
        vars(self).update(replaced, _real=real, _hidden=hidden)

    def __getattr__(self, name):
        if name in self._hidden:
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}", name=name, obj=self)
        return getattr(self._real, name)

    def __setattr__(self, name, value):
        setattr(self._real, name, value)


def _open_as_windows(path, flags, *arguments, **keywords):
    if os.path.isdir(path):
        raise PermissionError(errno.EACCES, "Permission denied", os.fspath(path))
    return os.open(path, flags, *arguments, **keywords)


def _sync_as_windows(descriptor):
    if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
        raise OSError(errno.EBADF, "Bad file descriptor")
    os.fsync(descriptor)


def _build_views(platform: str, missing_names) -> dict[str, ModuleType | None]:
    """Return what Edgewater gets for each module that differs between platforms. None is a missing module."""
    import ctypes

    if platform == "darwin":
        mac = runpy.run_path(str(Path(__file__).resolve().parent / "fakes" / "macos.py"))
        sys.addaudithook(mac["check_bind"])
        replaced, c_library = mac["REPLACED_NAMES"], mac["C_LIBRARY"]
    else:
        replaced = {"os": {"open": _open_as_windows, "fsync": _sync_as_windows}}
        c_library = SimpleNamespace()

    system = {"darwin": "Darwin", "win32": "Windows"}[platform]
    views = {
        "sys": _PlatformModule(sys, (), platform=platform),
        "platform": _PlatformModule(importlib.import_module("platform"), (), system=lambda: system),
        "ctypes": _PlatformModule(ctypes, (), CDLL=lambda _name, **_options: c_library),
    }
    for name, (hidden, is_missing) in missing_names.items():
        view = _PlatformModule(importlib.import_module(name), hidden, **replaced.get(name, {}))
        views[name] = None if is_missing else view
    return views


def _is_own(module_name: str) -> bool:
    return module_name.partition(".")[0] in _OWN_PACKAGES


def _get_module_name(namespace) -> str:
    """Return a module's real name, also if it was started with `-m`."""
    return getattr(namespace.get("__spec__"), "name", namespace.get("__name__", ""))


def _hide_linux_files(event, arguments):
    if event not in ("open", "os.listdir", "os.scandir", "os.mkdir"):
        return
    if not f"{arguments[0]}/".startswith(_LINUX_FOLDERS):
        return
    frame = sys._getframe(1)
    while _get_module_name(frame.f_globals).partition(".")[0] in sys.stdlib_module_names:
        frame = frame.f_back
    if _is_own(_get_module_name(frame.f_globals)):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", str(arguments[0]))


def imitate(platform: str, missing_names=None) -> None:
    """Make the modules of Edgewater that are imported from now on see `platform`."""
    assert not any(map(_is_own, sys.modules)), "Edgewater has already seen the real platform"
    if builtins.__import__.__name__ == "import_for_platform":
        return  # Python reads the .pth files of an environment twice.

    views = _build_views(platform, missing_names or _find_all_missing_names(platform))
    real_import = builtins.__import__

    def import_for_platform(name, globals=None, locals=None, fromlist=(), level=0):
        if level or name not in views or not _is_own(_get_module_name(globals or {})):
            return real_import(name, globals, locals, fromlist, level)
        if views[name] is None:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        return views[name]

    builtins.__import__ = import_for_platform
    sys.addaudithook(_hide_linux_files)


if __name__ == "__main__":
    imitate(sys.argv[1])
    if sys.argv[2] == "-m":
        sys.argv = sys.argv[3:]
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        sys.argv = sys.argv[2:]
        runpy.run_path(sys.argv[0], run_name="__main__")
