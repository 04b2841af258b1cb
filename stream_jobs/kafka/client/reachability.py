"""Probe whether Kafka is reachable before kafka-python connects, and find out why it refused a connection.

kafka-python would retry for its whole timeout and then not give the reason. With TLS, the probe sends one ApiVersions
request, because a server reports a rejected certificate only then. Without TLS it sends nothing. No probe sends a
password. The embedded log warns of requests that it does not know, so no probe sends one to a server that is only slow.

Limits: at most two connections per server, with CONNECT_TIMEOUT_S to connect and TLS_TIMEOUT_S for each step of TLS.
"""

import contextlib
import re
import socket
import ssl
import struct
from collections.abc import Sequence
from typing import BinaryIO

from edgewater.errors import RetryError, SettingsError, redact_url
from edgewater.system.network.listen_addresses import Address
from edgewater.tls.handshake_errors import explain_tls_error, is_unknown_ca, is_without_tls
from edgewater.tls.sockets import start_tls
from stream_jobs.kafka.connection import KafkaConnection

CONNECT_TIMEOUT_S = 2.0
TLS_TIMEOUT_S = 5.0
_API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
"""An ApiVersions request: length, API key 18, version 0, correlation id, and no client id."""
_SASL_HANDSHAKE = bytes.fromhex("0000000d 0011 0001 00000001 ffff 0001 3f")
"""A SaslHandshake request (API key 17, version 1) for the mechanism "?". The refusal lists those that are enabled."""
_SASL_HANDSHAKE_KEY = 17
_RESPONSE_BYTES_MAX = 4096
_MECHANISM = re.compile(rb"\x00[\x01-\x14]([A-Z0-9_-]+)")
_ADDRESS = re.compile(r"\[?([^\s/@\[\]]+?)\]?:([0-9]{1,5})")


class InvalidServersError(SettingsError):
    """The bootstrap servers are not a list of addresses. The message quotes them."""


class UnreachableError(RetryError):
    """No connection to a server can be made. The message has the server, the cause and the setting to check."""


def probe_servers(connection: KafkaConnection, context: ssl.SSLContext | None) -> None:
    """Return as soon as one bootstrap server is reachable. Otherwise raise RetryError with the cause."""
    advice = f"check that it runs, and {connection.name_setting('bootstrap_servers')}"
    _probe_until_one_answers(connection, context, _parse_addresses(connection), advice)


def probe_advertised_nodes(
    connection: KafkaConnection, context: ssl.SSLContext | None, nodes: Sequence[Address]
) -> None:
    """Raise RetryError if the bootstrap server refers clients only to nodes that they cannot reach."""
    if set(nodes).isdisjoint(_parse_addresses(connection)):
        advice = f"{connection.bootstrap_servers} refers clients to this address; check Kafka's advertised.listeners"
        _probe_until_one_answers(connection, context, nodes, advice)


def _probe_until_one_answers(
    connection: KafkaConnection, context: ssl.SSLContext | None, addresses: Sequence[Address], advice: str
) -> None:
    failure: RetryError | None = None
    for address in addresses:
        server = f"{connection.service} at {address}"
        try:
            with contextlib.closing(socket.create_connection(address, timeout=CONNECT_TIMEOUT_S)) as plain:
                if context is not None:
                    _probe_tls(connection, plain, context, address.host, server)
        except RetryError as error:
            failure = error
        except (OSError, UnicodeError) as error:
            failure = UnreachableError(
                f"{server} cannot be reached: {getattr(error, 'strerror', None) or error}; {advice}"
            )
            failure.__cause__ = error
        else:
            return
    if failure is not None:
        raise failure


def _parse_addresses(connection: KafkaConnection) -> list[Address]:
    addresses = []
    for server in connection.bootstrap_servers.split(","):
        match = _ADDRESS.fullmatch(server.strip())
        if match is None or not 0 < int(match[2]) < 65536:
            raise InvalidServersError(
                f"bootstrap_servers is {redact_url(connection.bootstrap_servers)!r}; write host:port,..."
            )
        addresses.append(Address(match[1], int(match[2])))
    return addresses


def _probe_tls(
    connection: KafkaConnection, plain: socket.socket, context: ssl.SSLContext, host: str, server: str
) -> None:
    try:
        secure = start_tls(plain, context, host, TLS_TIMEOUT_S)
    except (OSError, ValueError) as error:
        raise UnreachableError(f"{server} cannot be reached over TLS: {_explain(connection, error)}") from error
    with contextlib.closing(secure):
        try:
            secure.sendall(_API_VERSIONS)
            if secure.recv(1):
                return
        except ssl.SSLError as error:
            raise UnreachableError(f"{server} cannot be reached over TLS: {_explain(connection, error)}") from error
        except ConnectionError:
            pass
    if not connection.identity:
        raise UnreachableError(
            f"{server} closed the connection after the TLS handshake; check the port, and set "
            f"{connection.name_setting('identity')} if it requires a client certificate"
        )
    raise UnreachableError(
        f"{server} closed the connection after receiving our certificate; set identity to that of a service "
        "(common name service:...), and check the log's own standard error"
    )


def _explain(connection: KafkaConnection, error: Exception) -> str:
    name = connection.name_setting
    reason = getattr(error, "reason", None) or ""
    if is_unknown_ca(error) and not connection.identity:
        trusted = connection.ca_file or "the system's CAs"
        return f"its certificate was issued by a CA that is not in {trusted}; set {name('ca_file')} to that CA's file"
    if not connection.identity and "CERTIFICATE" in reason and "ALERT" in reason:
        return f"it requires a client certificate; set {name('identity')}, or use a port for passwords"
    if is_without_tls(error):
        setting = "identity" if connection.identity else name("security_protocol")
        return f"it speaks no TLS on this port; check the port, and {setting}"
    if isinstance(error, ssl.SSLCertVerificationError) and "mismatch" in error.verify_message:
        return f"its certificate does not name this host; use a name that it has in {name('bootstrap_servers')}"
    return explain_tls_error(error)


def server_uses_tls(connection: KafkaConnection) -> bool:
    """Return True if one of the servers responds to a TLS handshake. Call this after a plaintext connection failed."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Verification is off because no data is sent or trusted. This only detects the protocol.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    for address in filter(_refuses_plaintext, _parse_addresses(connection)):
        try:
            plain = socket.create_connection(address, timeout=CONNECT_TIMEOUT_S)
            start_tls(plain, context, address[0], CONNECT_TIMEOUT_S).close()
        except ssl.SSLError as error:
            if "ALERT" in (error.reason or ""):
                return True
        except OSError:
            continue
        else:
            return True
    return False


def _refuses_plaintext(address: Address) -> bool:
    """Return True if the server ends the connection at a plaintext request, or answers in another protocol."""
    try:
        with socket.create_connection(address, timeout=CONNECT_TIMEOUT_S) as plain:
            plain.sendall(_API_VERSIONS)
            return plain.recv(1) != b"\0"  # A response begins with the highest byte of its length.
    except OSError as error:
        return isinstance(error, ConnectionResetError)


def fetch_sasl_mechanisms(connection: KafkaConnection, context: ssl.SSLContext | None) -> list[str]:
    """Return the SASL mechanisms of the first server that answers. The list is empty if none uses SASL or answers."""
    for address in _parse_addresses(connection):
        with contextlib.suppress(OSError, struct.error), contextlib.ExitStack() as stack:
            stream = stack.enter_context(socket.create_connection(address, timeout=CONNECT_TIMEOUT_S))
            if context is not None:
                stream = stack.enter_context(start_tls(stream, context, address[0], TLS_TIMEOUT_S))
            reader = stack.enter_context(stream.makefile("rb"))
            stream.sendall(_API_VERSIONS)
            if all(key != _SASL_HANDSHAKE_KEY for key, _, _ in struct.iter_unpack(">hhh", _read_items(reader))):
                return []
            stream.sendall(_SASL_HANDSHAKE)
            return sorted(name.decode() for name in _MECHANISM.findall(_read_items(reader)))
    return []


def _read_items(reader: BinaryIO) -> bytes:
    """Read a response that is a list, and return what follows its correlation id, error code and count."""
    (length,) = struct.unpack(">I", reader.read(4))
    return reader.read(min(length, _RESPONSE_BYTES_MAX))[10:]
