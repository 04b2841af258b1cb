"""Tell whether this installation can use the server's packages.

`edgewater agent install` leaves them out of every version that has this file, so the file must not move. pip installs
them on every Python, but an older one than SERVER_PYTHON cannot parse them, so there they count as left out too.
"""

from __future__ import annotations

import os
import sys

from edgewater.install_advice import SERVER_PYTHON, SERVER_PYTHON_TEXT, advise_install

from .errors import StopError

SERVER_PACKAGES = ("edgewater_server", "lake", "stream_jobs")
_ROOT = os.path.dirname(os.path.dirname(__file__))


class ServerPackageError(StopError, ModuleNotFoundError):
    """The code needs one of the server's packages, and this is a device's installation or an old Python."""


def is_left_out(module: str) -> bool:
    """Return True if `module` belongs to one of the server's packages that this installation lacks or cannot run."""
    package = module.partition(".")[0]
    return package in SERVER_PACKAGES and (sys.version_info < SERVER_PYTHON or not _is_installed(package))


def _is_installed(package: str) -> bool:
    return os.path.isdir(os.path.join(_ROOT, package))


def require_package(module: str) -> None:
    """Raise ServerPackageError if `module` is left out. An import might find a user's file of that name instead."""
    if not is_left_out(module):
        return

    package = module.partition(".")[0]
    if _is_installed(package):
        current = "{}.{}".format(*sys.version_info)
        message = (
            f"this needs {SERVER_PYTHON_TEXT}, and {sys.executable} is Python {current}, on which only a device's "
            "commands work; install Edgewater with a newer Python, as docs/install.md shows"
        )
    else:
        message = (
            f"this needs the package {package}, which is not installed on a device; "
            f"run it on the server, or in a virtual environment after {advise_install('all')}"
        )
    raise ServerPackageError(message, name=package)
