"""Keep Edgewater's top-level packages importable when a user's file or folder has the same name, such as `lake.py`.

A script's folder comes first on the import path, so `import lake.stores.paths` would find the user's file. Code that
needs another Edgewater package therefore loads it from the folder that holds this package. The user's file conflicts
only if the user's own code imports it. In that case an error asks the user to rename the file.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module

from .errors import StopError
from .server_packages import SERVER_PACKAGES, require_package

_ROOT = os.path.dirname(os.path.dirname(__file__))
_OWN_PACKAGES = ("edgewater", "edge_agent", *SERVER_PACKAGES)


class NameTakenError(StopError, ImportError):
    """A user's module has the same name as one of Edgewater's packages."""

    def __init__(self, package: str, path: str) -> None:
        path = path.removesuffix(f"{os.sep}__init__.py")
        example = f"my_{package}.py" if path.endswith(".py") else f"my_{package}"
        text = f"{path} has the name of a package that Edgewater needs here; rename it, for instance {example}"
        super().__init__(text)


def import_own_package(package: str) -> None:
    """Import Edgewater's top-level `package`, even if another module of that name comes first on the import path.

    Raises:
        NameTakenError: The other module has already been imported.
        ServerPackageError: This is a device's installation, which lacks the package, or Python is too old for it.
    """
    require_package(package)
    loaded = sys.modules.get(package)
    if loaded is None:
        sys.path.insert(0, _ROOT)
        try:
            import_module(package)
        finally:
            sys.path.remove(_ROOT)
    elif os.path.dirname(os.path.dirname(loaded.__file__ or "")) != _ROOT:
        raise NameTakenError(package, loaded.__file__ or package)


def find_name_conflict(module: str) -> NameTakenError | None:
    """Return an error if one of our packages hides a user's file or folder, in which `module` may have been meant."""
    package, *submodules = module.split(".")
    loaded_file = getattr(sys.modules.get(package), "__file__", None) or ""
    if package not in _OWN_PACKAGES or os.path.dirname(os.path.dirname(loaded_file)) != _ROOT:
        return None

    for folder in sys.path:
        path = os.path.join(folder, package)
        if os.path.isfile(f"{path}.py"):
            return NameTakenError(package, f"{path}.py")
        is_installation = os.path.isfile(os.path.join(folder, "edgewater", "import_guard.py"))
        if not is_installation and (_has_python_files(path) or _has_python_files(os.path.join(path, *submodules))):
            return NameTakenError(package, path)
    return None


def _has_python_files(folder: str) -> bool:
    """Tell code from data, such as a lake in the folder `lake`. A package needs no `__init__.py`."""
    try:
        return any(name.endswith(".py") for name in os.listdir(folder))
    except OSError:
        return False  # Python could not import from there either.


def missing_attribute_error(package: str, name: str) -> Exception:
    """Return the error for the `__getattr__` of our `package` to raise when it has no attribute `name`.

    It names a user's file with the package's name, if there is one, because the user may have meant that file. It is
    an AttributeError, on which `hasattr` and `from package import submodule` rely, except in an import that must fail.
    """
    from importlib.util import find_spec

    missing = f"module {package!r} has no attribute {name!r}"
    if name.startswith("__") or not name.isidentifier():
        return AttributeError(missing)
    conflict = find_name_conflict(f"{package}.{name}")
    if conflict is None or find_spec(f"{package}.{name}"):
        return AttributeError(missing)

    # `from package import name` would replace an AttributeError with a message that does not mention the file. Only
    # the caller's frame tells that statement from `hasattr`.
    caller = sys._getframe(1).f_back  # noqa: SLF001 - documented, and cheaper for a device than importing inspect
    if caller is not None and caller.f_globals.get("__package__") == "importlib":
        return conflict
    return AttributeError(f"{missing}: {conflict}")
