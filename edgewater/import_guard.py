"""Keep Edgewater's top-level packages importable when a user's file has the same name, such as `lake.py`.

A script's folder comes first on the import path, so `import lake.stores.paths` would find the user's file. Code that
needs another Edgewater package therefore loads it from the folder that holds this package. The user's file conflicts
only if the user's own code imports it. In that case an error asks the user to rename the file.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module

from .errors import StopError
from .server_packages import require_package

__all__ = ["NameTakenError", "import_own_package", "missing_attribute_error"]

_ROOT = os.path.dirname(os.path.dirname(__file__))


class NameTakenError(StopError, ImportError):
    """A user's module has the same name as one of Edgewater's packages."""

    def __init__(self, package: str, file: str) -> None:
        text = f"{file} has the name of a package that Edgewater needs here; rename it, for instance my_{package}.py"
        super().__init__(text)


def import_own_package(package: str) -> None:
    """Import Edgewater's top-level `package`, even if another module of that name comes first on the import path.

    Raises:
        NameTakenError: The other module has already been imported.
        ServerPackageError: This is a device's installation, which lacks the package.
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


def missing_attribute_error(package: str, name: str) -> Exception:
    """Return the error for the `__getattr__` of our `package` to raise when it has no attribute `name`.

    It names a user's file with the package's name, if there is one, because the user may have meant that file. It is
    an AttributeError, on which `hasattr` and `from package import submodule` rely, except in an import that must fail.
    """
    from importlib.util import find_spec

    missing = f"module {package!r} has no attribute {name!r}"
    files = (os.path.join(folder, f"{package}.py") for folder in sys.path)
    file = next(filter(os.path.isfile, files), None)
    if file is None or name.startswith("__") or not name.isidentifier() or find_spec(f"{package}.{name}"):
        return AttributeError(missing)
    conflict = NameTakenError(package, file)
    # `from package import name` would replace an AttributeError with a message that does not mention the file. Only
    # the caller's frame tells that statement from `hasattr`.
    caller = sys._getframe(1).f_back  # noqa: SLF001 - documented, and cheaper for a device than importing inspect
    if caller is not None and caller.f_globals.get("__package__") == "importlib":
        return conflict
    return AttributeError(f"{missing}: {conflict}")
