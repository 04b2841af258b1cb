"""Check a console's URL, and find the user, the password and the CA with which to reach it.

Guarantees: no message or `repr()` contains the password, even if it was written into the URL.
"""

import base64
import os
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.tls.certificate_names import CONSOLE_SERVICE
from edgewater.tls.server_check import create_anonymous_context

USER_VARIABLE = "EDGEWATER_USER"
PASSWORD_VARIABLE = "EDGEWATER_PASSWORD"  # noqa: S105 - the name of the variable
CA_VARIABLE = "EDGEWATER_CA"

_URL = re.compile(
    r"(?P<scheme>https?)://(?P<host>(?:[\w-]{1,63}\.)*[\w-]{1,63}\.?|\[[0-9a-f:.]+\])(?::(?P<port>[0-9]{1,5}))?"
    r"(?P<path>(?:/[\w.~-]+)*)/?",
    re.IGNORECASE | re.ASCII,
)


@dataclass(frozen=True, slots=True)
class ConsoleAddress:
    """Where a console is and how to sign in. `tls` is None for plain HTTP, and `authorization` is the header."""

    url: str
    host: str
    port: int
    path: str
    tls: ssl.SSLContext | None
    authorization: str | None = field(repr=False)


def parse_address(
    url: str, user: str | None, password: str | None, ca: str | os.PathLike[str] | None, environment: Mapping[str, str]
) -> ConsoleAddress:
    """Combine the arguments of `edgewater.open()` with the environment. Raise StopError if they cannot be used."""
    match = _URL.fullmatch(url)
    if match is None or not 0 < int(match["port"] or 1) < 65536:
        # The URL is not quoted, because any part of a malformed one may be a password.
        raise StopError(
            "a console's URL is https://HOST[:PORT][/PATH] and nothing else; give the user and the password "
            f"separately, as in {USER_VARIABLE} and {PASSWORD_VARIABLE}"
        )
    host = match["host"].strip("[]").lower()
    is_secure = match["scheme"].lower() == "https"
    if not is_secure and not is_loopback(host):
        raise StopError(f"{url} would send the password and the rows to another machine unencrypted; use https://")
    return ConsoleAddress(
        url.rstrip("/"),
        host,
        int(match["port"] or (443 if is_secure else 80)),
        match["path"],
        _create_tls_context(ca or environment.get(CA_VARIABLE) or None) if is_secure else None,
        _format_authorization(user or environment.get(USER_VARIABLE), password or environment.get(PASSWORD_VARIABLE)),
    )


def _create_tls_context(ca: str | os.PathLike[str] | None) -> ssl.SSLContext:
    try:
        return create_anonymous_context(CONSOLE_SERVICE, None if ca is None else Path(ca))
    except OSError as error:
        reason = "it has no certificate" if isinstance(error, ssl.SSLError) else error.strerror
        raise StopError(
            f"cannot use the CA file {ca}: {reason}; copy console/authorities.pem from the server's data directory"
        ) from None


def _format_authorization(user: str | None, password: str | None) -> str | None:
    if not user and not password:
        return None
    if not user:
        raise StopError(f"there is a password but no user; give user=, --user or {USER_VARIABLE}")
    if not password:
        raise StopError(f"there is a user but no password; give password= or {PASSWORD_VARIABLE}")
    # An error from `encode()` would show the password.
    credentials = f"{user}:{password}".encode(errors="replace")
    return "Basic " + base64.b64encode(credentials).decode()
