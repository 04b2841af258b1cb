"""Tell users at which addresses they can reach the console."""

import shlex
import socket
from pathlib import Path

from edgewater.system.network.listen_addresses import client_host
from edgewater_server.console.users import NO_USERS_LEFT, has_had_users, has_users
from edgewater_server.fleet.ca.machine_addresses import machine_addresses
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT

from .proxy import PublicUrl


def list_reachable_addresses(host: str) -> list[str]:
    """Return the addresses at which other machines can reach a server that listens on `host`, the most likely first."""
    if client_host(host) == host:
        return [host]
    return machine_addresses(6 if ":" in host else 4)[:10] or [socket.gethostname()]


def format_public_url(url: PublicUrl, directory: Path) -> str:
    """Return the setting `url` for display, with a hint if nobody can sign in there yet."""
    if has_users(directory):
        return str(url)
    return f"{url}   (nobody can sign in yet: {format_password_command(directory)}, then start again)"


def format_closed_line(directory: Path) -> str:
    """Return a line break and the way to reopen a console that has lost its last user, or "" for any other."""
    if has_had_users(directory) and not has_users(directory):
        return f"\n          ({NO_USERS_LEFT})"
    return ""


def format_postgres_line(port: int, directory: Path) -> str:
    """Return a line break and the line about the PostgreSQL port, or "" if that port is off."""
    if not port:
        return ""
    if not has_users(directory):
        return f"\n  SQL     PostgreSQL at port {port}   (nobody can sign in yet: {format_password_command(directory)})"
    return f"\n  SQL     PostgreSQL at port {port}   (root certificate: {directory / 'console' / 'authorities.pem'})"


def format_remote_access_hint(directory: Path) -> str:
    """Return a hint on how to make the console available to other machines."""
    return f"this machine only; for others: {format_password_command(directory)}, then start again"


def format_password_command(directory: Path, name: str = "NAME") -> str:
    """Return the command that sets the password of the user `name`."""
    dir_option = "" if directory == DIRECTORY_DEFAULT else f" --dir {shlex.quote(str(directory))}"
    return f"edgewater console password {name}{dir_option}"
