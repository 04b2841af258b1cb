"""Create the agent's MQTT connections from its settings."""

from __future__ import annotations

import secrets
import ssl
from collections.abc import Callable
from pathlib import Path

from edge_agent.settings import (
    AgentSettings,
)
from edge_agent.uplink.mqtt_connection import ConnectionEvent, MessageCallback, UplinkConnection, ignore_message
from edgewater.protocol import topics
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints, parse_mqtt_url
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.http_proxy import parse_proxy
from edgewater.tls.identity import client_context
from edgewater.tls.server_check import create_anonymous_context


class AgentConnectionFactory:
    """Creates the agent's MQTT connections.

    The connections share one client id per certificate and one TLS context, which is loaded only if a URL needs it.
    """

    def __init__(self, settings: AgentSettings, device: str, tls: ssl.SSLContext | None = None) -> None:
        """`tls` is the context of another factory with the same settings. Loading the system's CAs again is slow."""
        self._device = device
        self.rotate_client_id()
        self._settings = settings
        self.on_message: MessageCallback = ignore_message
        """The callback that receives messages for functions."""
        self._topic = topics.ack_topic(device)
        self._proxy = parse_proxy(settings.proxy)

        self.tls = tls
        urls = [endpoint.url for endpoint in parse_mqtt_endpoints(settings.mqtt, "mqtt")]
        if tls is None and any(parse_mqtt_url(url).tls for url in urls):
            if settings.identity:
                self.tls = client_context(Path(settings.identity), MQTT_SERVICE)
            else:
                self.tls = create_anonymous_context(MQTT_SERVICE)

    def rotate_client_id(self) -> None:
        """Choose a new client id, so that the broker lets the next connection coexist with the current one."""
        # The id is random so that a device and its clone, whose spools do not conflict, do not disconnect each other.
        self._client_id = f"edgewater-{self._device}-{secrets.token_hex(4)}"

    def __call__(self, url: str, deliver: Callable[[ConnectionEvent], None]) -> UplinkConnection:
        return UplinkConnection(
            url,
            client_id=self._client_id,
            topic=self._topic,
            deliver=deliver,
            take=self.on_message,
            tls=self.tls,
            proxy=self._proxy,
            # A hello repairs the loss of an acknowledgement, so a metered link need not confirm each one.
            topic_qos=0 if self._settings.send_interval_s else 1,
            queued_bytes_max=self._settings.unacked_bytes_max,
            version=self._settings.mqtt_version,
        )
