"""Settings of the embedded MQTT broker, `[mqtt]`; apart from the broker so that `--help` loads none of it."""

from __future__ import annotations

from dataclasses import dataclass

from edgewater.limits import BATCH_BYTES_MAX, HEADER_BYTES_MAX, KIB, MIB
from edgewater.protocol.mqtt_url import MQTT_PORT
from edgewater.settings.loading import setting

__all__ = ["MqttSettings"]

PACKET_FRAME_BYTES = 4096
"""Room for MQTT's own header and a topic beside the largest batch."""


@dataclass(frozen=True, kw_only=True)
class MqttSettings:
    """Where the broker listens and how much it holds."""

    host: str = setting("127.0.0.1", help="address to listen on; one that other machines reach needs identity")
    port: int = setting(
        MQTT_PORT, help="port to listen on (0: any free one, see the status file)", minimum=0, maximum=65535
    )
    identity: str = setting(
        "", help="folder with the broker's key and certificates: TLS, for clients with a certificate, ruled by its name"
    )
    local_port: int = setting(
        0,
        help="with identity: a second port, in plain text and without rules, at 127.0.0.1 only (0: none)",
        minimum=0,
        maximum=65535,
    )
    passwords: str = setting(
        "", help="with identity: file of `edgewater enroll NAME --password`, for small devices without a certificate"
    )
    plain_text_port: int = setting(
        0,
        help="with passwords: a further port without TLS, where everybody on the local network can read passwords "
        "and data (0: none)",
        minimum=0,
        maximum=65535,
    )
    grants: str = setting("", help="with identity: further rules, as in '%u read plant/%u/set; x write y/#'")
    connections_max: int = setting(10_000, help="connections at once; more are closed", minimum=1, maximum=60_000)
    packet_bytes_max: int = setting(
        BATCH_BYTES_MAX + HEADER_BYTES_MAX + PACKET_FRAME_BYTES,
        help="largest MQTT packet; a client that sends a larger one is disconnected",
        minimum=4 * KIB,
        maximum=16 * MIB,
    )
    queue_bytes_max: int = setting(
        8 * MIB, help="bytes waiting for one subscriber; at this, its publishers wait", minimum=64 * KIB
    )
    queue_messages_max: int = setting(
        10_000, help="messages waiting for one subscriber; at this, its publishers wait", minimum=1
    )
    in_flight_max: int = setting(
        1000, help="QoS 1 messages sent to one subscriber and not yet acknowledged", minimum=1, maximum=60_000
    )
    stall_timeout_s: float = setting(
        10.0, help="a subscriber with a full queue that takes nothing for so long is disconnected", minimum=0.1
    )
    retained_bytes_max: int = setting(
        16 * MIB, help="retained messages in all; at this, new ones are refused", minimum=0
    )
