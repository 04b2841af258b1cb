"""Define the `[mqtt]` settings of the embedded broker. They are separate so that `--help` need not import asyncio."""

from dataclasses import dataclass

from edgewater.limits import KIB, MIB
from edgewater.protocol.mqtt_url import MQTT_PORT
from edgewater.settings.loading import setting

PACKET_BYTES_MAX = 4 * MIB
"""Far more than a batch needs, because Zigbee2MQTT lists all its devices in one message, with about 3.5 kB each."""


@dataclass(frozen=True, kw_only=True)
class MqttSettings:
    """The embedded broker's addresses, authentication and limits."""

    host: str = setting("127.0.0.1", help="address to listen on; a non-loopback address requires identity")
    port: int = setting(
        MQTT_PORT, help="port to listen on (0: any free one, see the status file)", minimum=0, maximum=65535
    )
    identity: str = setting(
        "", help="folder with the broker's key and certificates; enables mutual TLS and an ACL by certificate name"
    )
    local_port: int = setting(
        0,
        help="with identity: a second port, in plain text and without an ACL, at 127.0.0.1 only (0: none)",
        minimum=0,
        maximum=65535,
    )
    passwords: str = setting(
        "", help="with identity: file written by `edgewater enroll NAME --password`, for devices with no certificate"
    )
    plain_text_port: int = setting(
        0,
        help="with passwords: a further port without TLS, where everybody on the local network can read passwords "
        "and data (0: none)",
        minimum=0,
        maximum=65535,
    )
    grants: str = setting("", help="with identity: further rules, as in '%u read plant/%u/set; x write y/#'")
    connections_max: int = setting(
        10_000, help="maximum concurrent connections; more are closed", minimum=1, maximum=60_000
    )
    packet_bytes_max: int = setting(
        PACKET_BYTES_MAX,
        help="largest MQTT packet; a client that sends a larger one is disconnected",
        minimum=4 * KIB,
        maximum=16 * MIB,
    )
    queue_bytes_max: int = setting(
        8 * MIB, help="maximum bytes queued per subscriber; see queue_messages_max", minimum=64 * KIB
    )
    queue_messages_max: int = setting(
        10_000,
        help="maximum messages queued per subscriber; then Edgewater's services make publishers wait, and "
        "other subscribers lose messages",
        minimum=1,
    )
    in_flight_max: int = setting(
        1000,
        help="QoS 1 messages sent to one subscriber and not yet acknowledged; Edgewater's services get at least 16,384",
        minimum=1,
        maximum=60_000,
    )
    stall_timeout_s: float = setting(
        10.0, help="a subscriber with a full queue that reads nothing for this long is disconnected", minimum=0.1
    )
    retained_bytes_max: int = setting(
        16 * MIB, help="maximum total size of retained messages; at the limit, new ones are not retained", minimum=0
    )
    journal_bytes_max: int = setting(
        32 * MIB,
        help="under `up`: bytes kept for one mapping, on disk and in memory; further messages are lost, except that "
        "quiet topics share a reserve of an eighth more",
        minimum=64 * KIB,
    )
    sync_before_ack: bool = setting(
        True,
        help="under `up`: acknowledge a mapping's message only once it would survive a power cut; false writes less "
        "to the disk, but a power cut then loses about two seconds",
    )
