"""Find out whether a newly started agent could connect, without any code or state of the uplink.

A probe logs in and subscribes as the agent does, but with a client id of its own. An open port is not enough, because
proxies and captive portals accept connections for servers that are down.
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
from edgewater.protocol.topics import ack_topic, report_topic
from edgewater.system.network.mqtt_probe_session import ProbeSession
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.http_proxy import open_connection, parse_proxy
from edgewater.tls.identity import client_context
from edgewater.tls.server_check import create_anonymous_context
from edgewater.tls.sockets import start_tls

from .settings import AgentSettings

TIMEOUT_S = 15.0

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
            if is_accepted(address, settings, device):
                return True
        except (OSError, ValueError, EdgewaterError) as error:
            log.info("a restart would not help, because a new connection to %s fails too: %s", address, error)
    return False


def is_accepted(address: MqttAddress, settings: AgentSettings, device: str, report: bytes = b"") -> bool:
    """Return True if this broker lets the device log in and subscribe. Publish the health `report`, if there is one.

    Raise OSError, ValueError or EdgewaterError if there is no connection.
    """
    with contextlib.ExitStack() as stack:
        connection = open_connection(address.host, address.port, parse_proxy(settings.proxy), TIMEOUT_S)
        stack.enter_context(connection)
        if address.tls:
            if settings.identity:
                context = client_context(Path(settings.identity), MQTT_SERVICE)
            else:
                context = create_anonymous_context(MQTT_SERVICE)
            connection = stack.enter_context(start_tls(connection, context, address.host, TIMEOUT_S))

        session = ProbeSession(connection, settings.mqtt_version, TIMEOUT_S)
        stack.callback(session.disconnect)
        code = session.log_in(f"edgewater-{device}-{secrets.token_hex(4)}", address.user, address.password)
        if code != 0:
            return False

        if report:
            session.publish(report_topic(device), report)  # The answer to the subscription shows that it was read.
        return session.subscribe(ack_topic(device))
