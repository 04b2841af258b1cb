"""Create the console's first user where nobody can run `edgewater console password` before the first start.

Guarantees: this happens only while there is no users file. A changed password therefore stays, and a revoked user does
not return. A generated password is stored only as a hash.
"""

from __future__ import annotations

import secrets
from pathlib import Path

from edgewater.errors import RejectError, SettingsError
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.system.processes.container import is_container
from edgewater_server.console_settings import ConsoleSettings
from edgewater_server.console_users import FILE, set_password

from .addresses import format_password_command

__all__ = ["create_first_user"]

_NAME = "admin"
_PASSWORD_BYTES = 12


def create_first_user(directory: Path, host: str, settings: ConsoleSettings) -> list[str]:
    """Create the user `admin` if needed, and return the lines to print. They must not be saved in a log file.

    The password comes from `admin_password_file`. Without that, a container whose console listens beyond loopback
    generates one. Raise SettingsError if the file is unusable.
    """
    if (directory / FILE).exists():
        return []
    if file := settings.admin_password_file:
        _set_password_from_file(directory, Path(file))
        return [f"created the console's user {_NAME}, with the password in {file}"]
    if not is_container() or is_loopback(host):
        return []
    password = secrets.token_hex(_PASSWORD_BYTES)
    set_password(directory, _NAME, password)
    return [
        f"console password for {_NAME}: {password}",
        f"It is shown only once. To change it, run in the container: {format_password_command(directory, _NAME)}",
    ]


def _set_password_from_file(directory: Path, file: Path) -> None:
    try:
        set_password(directory, _NAME, file.read_text("utf-8-sig").rstrip("\r\n"))
    except (OSError, UnicodeDecodeError, RejectError) as error:
        raise SettingsError(f"cannot use {file}, the admin_password_file of section [console]: {error}") from None
