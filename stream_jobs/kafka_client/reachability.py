"""Whether the log can be reached, found out before kafka-python tries: it would try for its whole timeout, and then say
nothing of the reason.

**Delivery**: with TLS one ApiVersions request is sent, since a server tells only then what it thinks of a certificate;
without nothing. **Bounds**: LISTEN_S for somebody who listens, ANSWER_S for each step of TLS; one connection a server.
"""

from __future__ import annotations

import contextlib
import socket
import ssl

from edgewater.errors import RetryError, SettingsError, quoted
from edgewater.tls.handshake_errors import explained
from edgewater.tls.sockets import secured

__all__ = ["greet", "speaks_tls"]

LISTEN_S = 2.0
ANSWER_S = 5.0
_API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
"""Length, key 18, version 0, correlation id, no client id."""


def greet(bootstrap_servers: str, context: ssl.SSLContext | None) -> None:
    """Returns when one server can be reached. OSError: nobody listens; RetryError: TLS does not come about, and why."""
    failure: OSError | RetryError | None = None
    for host, port in _addresses(bootstrap_servers):
        try:
            with contextlib.closing(socket.create_connection((host, port), timeout=LISTEN_S)) as plain:
                if context is not None:
                    _greet(plain, context, host, f"the log at {host}:{port}")
        except (OSError, RetryError) as error:
            failure = error
        else:
            return
    if failure is not None:
        raise failure


def _addresses(bootstrap_servers: str) -> list[tuple[str, int]]:
    found = []
    for server in bootstrap_servers.split(","):
        host, _, port = server.strip().rpartition(":")
        try:
            found.append((host.strip("[]"), int(port)))
        except ValueError:
            raise SettingsError(f"bootstrap_servers is {quoted(bootstrap_servers)}; write host:port,...") from None
    return found


def _greet(plain: socket.socket, context: ssl.SSLContext, host: str, log: str) -> None:
    try:
        secure = secured(plain, context, host, ANSWER_S)
    except (OSError, ValueError) as error:
        raise RetryError(f"{log} cannot be spoken to with TLS: {explained(error)}") from error
    with contextlib.closing(secure):
        try:
            secure.sendall(_API_VERSIONS)
            if secure.recv(1):
                return
        except ssl.SSLError as error:
            raise RetryError(f"{log} cannot be spoken to with TLS: {explained(error)}") from error
        except ConnectionError:
            pass
    raise RetryError(
        f"{log} closes the connection when it has seen our certificate; give identity that of a service "
        "(common name service:...), and see the log's own standard error"
    )


def speaks_tls(bootstrap_servers: str) -> bool:
    """Whether one of these takes a TLS handshake; to be asked when plain text did not do."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Nothing is sent or believed: the question is which language is spoken.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    for address in _addresses(bootstrap_servers):
        try:
            plain = socket.create_connection(address, timeout=LISTEN_S)
            secured(plain, context, address[0], LISTEN_S).close()
        except ssl.SSLError as error:
            if "ALERT" in (error.reason or ""):
                return True
        except OSError:
            continue
        else:
            return True
    return False
