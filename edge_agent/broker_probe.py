"""Find out whether a newly started agent could connect, without any code or state of the uplink.

A probe logs in with MQTT 3.1.1 and a client id of its own. An open port is not enough, because proxies and captive
portals accept connections for servers that are down.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import secrets
import socket
from pathlib import Path

from edgewater.errors import EdgewaterError
from edgewater.protocol.mqtt_url import MqttAddress, parse_mqtt_endpoints, parse_mqtt_url
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.http_proxy import open_connection, parse_proxy
from edgewater.tls.identity import client_context
from edgewater.tls.server_check import create_anonymous_context
from edgewater.tls.sockets import start_tls

from .settings import AgentSettings

__all__ = ["could_connect_after_restart"]

TIMEOUT_S = 15.0
_CONNECT = b"\x10"
_PROTOCOL = b"\x00\x04MQTT\x04"
_CLEAN_SESSION, _HAS_PASSWORD, _HAS_USER = 0x02, 0x40, 0x80
_KEEPALIVE = b"\x00\x3c"
_CONNACK_ACCEPTED = b"\x20\x02\x00\x00"
_DISCONNECT = b"\xe0\x00"

log = logging.getLogger("edgewater.agent")


def could_connect_after_restart(settings: AgentSettings, device: str) -> bool:
    """Return True if a broker accepts the device, or if this process has no file descriptor left to ask with."""
    try:
        socket.socket().close()
    except OSError as error:
        return error.errno == errno.EMFILE

    for endpoint in parse_mqtt_endpoints(settings.mqtt, "mqtt"):
        address = parse_mqtt_url(endpoint.url)
        try:
            if _log_in(address, settings, f"edgewater-{device}-{secrets.token_hex(4)}"):
                return True
        except (OSError, ValueError, EdgewaterError) as error:
            log.info("a restart would not help, because a new connection to %s fails too: %s", address, error)
    return False


def _log_in(address: MqttAddress, settings: AgentSettings, client_id: str) -> bool:
    with contextlib.ExitStack() as stack:
        connection = open_connection(address.host, address.port, parse_proxy(settings.proxy), TIMEOUT_S)
        stack.enter_context(connection)
        if address.tls:
            if settings.identity:
                context = client_context(Path(settings.identity), MQTT_SERVICE)
            else:
                context = create_anonymous_context(MQTT_SERVICE)
            connection = stack.enter_context(start_tls(connection, context, address.host, TIMEOUT_S))

        connection.settimeout(TIMEOUT_S)
        connection.sendall(_encode_connect(client_id, address))
        with connection.makefile("rb") as stream:
            if stream.read(len(_CONNACK_ACCEPTED)) != _CONNACK_ACCEPTED:
                return False
        connection.sendall(_DISCONNECT)
        return True


def _encode_connect(client_id: str, address: MqttAddress) -> bytes:
    """Return a CONNECT packet (MQTT 3.1.1, section 3.1)."""
    flags = _CLEAN_SESSION
    fields = [client_id.encode()]
    for flag, text in ((_HAS_USER, address.user), (_HAS_PASSWORD, address.password)):
        if text is not None:
            flags |= flag
            fields.append(text.encode())
    body = _PROTOCOL + bytes([flags]) + _KEEPALIVE + b"".join(len(field).to_bytes(2) + field for field in fields)

    length = bytearray()
    remaining = len(body)
    while remaining:
        remaining, digit = divmod(remaining, 128)
        length.append(digit | 128 if remaining else digit)
    return _CONNECT + length + body
