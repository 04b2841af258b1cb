"""Create the console's first user where nobody can run `edgewater console password` before the first start.

Guarantees: this happens only while there is no users file. A changed password therefore stays, and a revoked user does
not return. A generated password is never printed, because a container's output is a log. It is written to a private
file before the user exists, so a crash cannot leave a user whose password nobody knows.
"""

import secrets
from pathlib import Path

from edgewater.errors import RejectError, SettingsError
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.system.processes.container import is_container
from edgewater.tls.identity_files import replace_file
from edgewater_server.console.users import FILE, FIRST_PASSWORD_FILE, FIRST_USER, set_password
from edgewater_server.stack_files.console_settings import ConsoleSettings

from .addresses import format_password_command

_PASSWORD_BYTES = 12


def create_first_user(directory: Path, host: str, settings: ConsoleSettings) -> list[str]:
    """Create the user `admin` if needed, and return the lines to print.

    The password comes from `admin_password_file`. Without that, a container whose console listens beyond loopback
    generates one. Raise SettingsError if the file is unusable.
    """
    if (directory / FILE).exists():
        return []
    if file := settings.admin_password_file:
        _set_password_from_file(directory, Path(file))
        return [f"created the console's user {FIRST_USER}, with the password in {file}"]
    if not is_container() or is_loopback(host):
        return []

    password = secrets.token_hex(_PASSWORD_BYTES)
    password_file = directory.absolute() / FIRST_PASSWORD_FILE
    replace_file(password_file, f"{password}\n", private=True)
    set_password(directory, FIRST_USER, password)
    return [
        f"created the console's user {FIRST_USER}, with the password in {password_file}",
        f"To change it and delete that file, run in the container: {format_password_command(directory, FIRST_USER)}",
    ]


def _set_password_from_file(directory: Path, file: Path) -> None:
    try:
        set_password(directory, FIRST_USER, file.read_text("utf-8-sig").rstrip("\r\n"))
    except (OSError, UnicodeDecodeError, RejectError) as error:
        raise SettingsError(f"cannot use {file}, the admin_password_file of section [console]: {error}") from None
