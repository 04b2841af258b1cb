"""Tell whether this installation has the server's packages, which `edgewater agent install` leaves out.

The installer leaves them out of every version that has this file, so the file must not move.
"""

from __future__ import annotations

import os

from edgewater.install_advice import advise_install

from .errors import StopError

SERVER_PACKAGES = ("edgewater_server", "lake", "stream_jobs")
_ROOT = os.path.dirname(os.path.dirname(__file__))


class ServerPackageError(StopError, ModuleNotFoundError):
    """The code needs one of the server's packages, and this is a device's installation."""


def is_left_out(module: str) -> bool:
    """Return True if `module` belongs to one of the server's packages that this installation lacks."""
    package = module.partition(".")[0]
    return package in SERVER_PACKAGES and not os.path.isdir(os.path.join(_ROOT, package))


def require_package(module: str) -> None:
    """Raise ServerPackageError if `module` is left out. An import might find a user's file of that name instead."""
    if is_left_out(module):
        package = module.partition(".")[0]
        raise ServerPackageError(
            f"this needs the package {package}, which is not installed on a device; "
            f"run it on the server, or in a virtual environment after {advise_install('all')}",
            name=package,
        )
