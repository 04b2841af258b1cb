"""The settings of the embedded log (section `[log]`), which are read once at startup.

Per-topic settings such as retention, timestamp type and message size are stored in the catalog; see `topic_config.py`.
"""

from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import SettingsError
from edgewater.limits import KIB, LOG_RECORD_BYTES_MAX, MIB
from edgewater.settings.loading import setting

REQUEST_FRAME_BYTES = 1024


@dataclass(frozen=True, kw_only=True)
class LogSettings:
    """All settings of one log process."""

    dir: Path = setting(Path("log"), help="data directory of the log; only one process can use it at a time")
    run_dir: str = setting("", help="directory for the status file `log.json`; empty: none")
    host: str = setting("127.0.0.1", help="address to listen on")
    port: int = setting(9092, help="TCP port; 0: any free port, reported in the status file", minimum=0, maximum=65535)
    advertised_host: str = setting("", help="host name advertised to clients; empty: the listen address")
    identity: str = setting(
        "",
        help="folder with the key, certificate and CA certificates for mutual TLS with services; "
        "empty: plain text, on this machine only",
    )
    segment_bytes: int = setting(
        64 * MIB,
        help="size at which a new segment file is started; deletion removes whole segments",
        minimum=4 * KIB,
        maximum=1024 * MIB,
    )
    bytes_max: int = setting(0, help="total size of all segments at which appends are rejected; 0: no limit", minimum=0)
    maintenance_interval_ms: int = setting(
        5000, help="interval between checks for retention and compaction", minimum=10, maximum=3_600_000
    )
    compaction_keys_max: int = setting(
        100_000,
        help="keys that one compaction pass holds in memory, about 200 bytes each; more keys take more passes",
        minimum=100,
        maximum=100_000_000,
    )
    compaction_bytes_per_s: int = setting(
        32 * MIB, help="maximum bytes that compaction reads and writes per second", minimum=64 * KIB
    )
    message_bytes_max: int = setting(
        1_048_588,
        help="largest record batch of a topic without its own max.message.bytes",
        minimum=1024,
        maximum=64 * MIB,
    )
    partitions_default: int = setting(1, help="default partition count of a new topic", minimum=1, maximum=1000)
    partitions_max: int = setting(
        2000, help="maximum number of partitions across all topics", minimum=1, maximum=20_000
    )
    auto_create_topics: bool = setting(False, help="create a topic when a client asks for one that does not exist")
    connections_max: int = setting(
        1000, help="maximum number of client connections; further ones are closed", minimum=1, maximum=10_000
    )
    connections_idle_ms: int = setting(
        600_000, help="time without requests after which a connection is closed", minimum=100, maximum=86_400_000
    )
    client_stall_ms: int = setting(
        30_000,
        help="time within which a client must send its first request, and must finish a transfer or advance it by"
        " 64 KiB; slower clients are disconnected",
        minimum=100,
        maximum=3_600_000,
    )
    incoming_bytes_max: int = setting(
        128 * MIB, help="memory for incoming requests larger than 64 KiB, shared by all connections", minimum=MIB
    )
    unsent_bytes_max: int = setting(
        128 * MIB, help="memory for responses that clients have not read, shared by all connections", minimum=MIB
    )
    in_flight_max: int = setting(
        32, help="maximum number of produce requests per connection that wait for their sync", minimum=1, maximum=1000
    )
    request_bytes_max: int = setting(
        20 * MIB, help="largest request; a larger one closes its connection", minimum=64 * KIB, maximum=256 * MIB
    )
    fetch_bytes_max: int = setting(
        8 * MIB,
        help="maximum bytes of records in a fetch response, even if the client asks for more",
        minimum=64 * KIB,
        maximum=256 * MIB,
    )
    groups_max: int = setting(1000, help="maximum number of consumer groups", minimum=1, maximum=100_000)
    group_members_max: int = setting(
        200, help="maximum number of members in a consumer group", minimum=1, maximum=10_000
    )
    session_timeout_min_ms: int = setting(1000, help="shortest session timeout a group member may ask for", minimum=10)
    session_timeout_max_ms: int = setting(
        1_800_000, help="longest session timeout a group member may ask for", minimum=10
    )
    rebalance_delay_ms: int = setting(
        100, help="time an empty group waits for more members before its first assignment", minimum=0, maximum=60_000
    )


assert LOG_RECORD_BYTES_MAX < 1_048_588


def check_settings(settings: LogSettings) -> None:
    """Raise SettingsError if the settings contradict each other."""
    if settings.message_bytes_max + REQUEST_FRAME_BYTES > settings.request_bytes_max:
        raise SettingsError(
            f"message_bytes_max of {settings.message_bytes_max} and {REQUEST_FRAME_BYTES} for the request around it "
            f"exceed request_bytes_max of {settings.request_bytes_max}; raise request_bytes_max"
        )
    for name, budget, limit_name, size in (
        ("incoming_bytes_max", settings.incoming_bytes_max, "request_bytes_max", settings.request_bytes_max),
        ("unsent_bytes_max", settings.unsent_bytes_max, "fetch_bytes_max", settings.fetch_bytes_max),
    ):
        if budget < size:
            raise SettingsError(
                f"{name} of {budget} is less than {limit_name} of {size}; raise the first or lower the second"
            )
    if settings.session_timeout_min_ms > settings.session_timeout_max_ms:
        message = f"session_timeout_min_ms of {settings.session_timeout_min_ms} exceeds session_timeout_max_ms"
        raise SettingsError(f"{message} of {settings.session_timeout_max_ms}; lower it")
