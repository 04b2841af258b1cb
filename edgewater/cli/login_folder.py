"""Locate the folder in which `edgewater login` keeps the user's certificate and the controller's address."""

from __future__ import annotations

import os
from pathlib import Path

CONTROLLER_URL = "controller.url"


def get_login_folder() -> Path:
    """Return the identity folder of `edgewater login`."""
    base = os.environ.get("XDG_CONFIG_HOME", "")
    return (Path(base) if os.path.isabs(base) else Path.home() / ".config") / "edgewater" / "login"
