"""Settings of the bridge, section `[bridge]`.

**Bounds**: each number has its own; together they bound the bridge's memory to about twice `in_flight_bytes_max` plus
the dedup state (some 200 bytes for each device) and what is shown of devices (some 400 bytes for each).
"""

from __future__ import annotations

from dataclasses import dataclass

from edgewater import limits
from edgewater.errors import SettingsError, quoted
from edgewater.limits import KIB, MIB, RING_WEIGHT_MAX
from edgewater.protocol.mqtt_url import MQTT_URL_DEFAULT
from edgewater.settings.loading import setting

__all__ = ["GROUPED", "BridgeSettings", "parse_shards"]

GROUPED = "group"
"""The value of `shards` by which the group decides."""


@dataclass(frozen=True, kw_only=True)
class BridgeSettings:
    """All settings of one bridge process."""

    mqtt: str = setting(
        MQTT_URL_DEFAULT,
        help="MQTT brokers: mqtt(s)://[user:password@]host[:port], separated by commas",
        was=("mqtt_url",),
    )
    mqtt_version: str = setting("3.1.1", help="MQTT protocol version", choices=("3.1.1", "5"))
    bootstrap_servers: str = setting("127.0.0.1:9092", help="the log: host:port[,host:port...]")
    identity: str = setting(
        "",
        help="folder with key, certificate and authorities, for the log and mqtts brokers; empty: no TLS",
    )
    run_dir: str = setting("", help="directory for the status file; empty: none")
    name: str = setting("bridge", help="name of this bridge, its own: in the group, the status file and its client ids")
    partitions: int = setting(
        4,
        help="partitions of the log when its topics are made; afterwards see `edgewater shards`",
        minimum=1,
        maximum=1000,
    )
    shards: str = setting(
        GROUPED,
        help="shards whose devices this bridge serves: `group` shares them among all bridges that say so, 0-127,200 "
        "fixes them",
    )
    weight: float = setting(
        1.0, help="share of this bridge among those of the group (0: none)", minimum=0, maximum=RING_WEIGHT_MAX
    )
    session_timeout_s: float = setting(
        6.0, help="time after which the group takes a silent bridge for dead", minimum=1, maximum=300
    )
    in_flight_bytes_max: int = setting(
        16 * MIB,
        help="bytes under way to the log at once; at the limit backpressure on the MQTT brokers",
        minimum=MIB,
        maximum=1024 * MIB,
    )
    in_flight_records_max: int = setting(4096, help="records under way to the log at once", minimum=16, maximum=100_000)
    flush_interval_s: float = setting(
        0.02, help="how long progress is collected before a device is told", minimum=0.001, maximum=5
    )
    repeat_interval_s: float = setting(
        0.5, help="how often at most an answer is repeated to a device that sends what cannot be taken", minimum=0.01
    )
    linger_s: float = setting(0.01, help="how long an append waits for company", minimum=0, maximum=0.2)
    delivery_timeout_s: float = setting(30.0, help="time after which an append has failed", minimum=1, maximum=600)
    checkpoint_records: int = setting(
        10_000, help="records of a partition after which its deduplication state is checkpointed", minimum=1
    )
    checkpoint_interval_s: float = setting(30.0, help="time after which a changed state is checkpointed", minimum=0.1)
    devices_max: int = setting(100_000, help="devices whose hello is remembered; the oldest is forgotten", minimum=1)
    log_timeout_s: float = setting(5.0, help="time within which the log must answer a request", minimum=0.1, maximum=60)
    stop_timeout_s: float = setting(
        5.0, help="time for appends under way when the bridge is told to end", minimum=0, maximum=60
    )


assert BridgeSettings().in_flight_bytes_max >= 16 * limits.BATCH_BYTES_MAX > 16 * KIB


def parse_shards(text: str) -> frozenset[int]:
    """The shards of `0-127,200`; SettingsError for anything else."""
    found: set[int] = set()
    for part in text.split(","):
        first, dash, last = part.strip().partition("-")
        last = last if dash else first
        if not first.isdecimal() or not last.isdecimal():
            raise SettingsError(f"shards is {quoted(text)}; write {GROUPED}, or numbers and ranges such as 0-127,200")
        found.update(range(int(first), min(int(last), limits.SHARDS) + 1))
    if not found or max(found) >= limits.SHARDS:
        raise SettingsError(f"shards is {quoted(text)}; shards are 0 to {limits.SHARDS - 1}")
    return frozenset(found)
