"""Settings of the bridge, from the section `[bridge]`.

Limits: the bridge's memory is bounded by about twice `in_flight_bytes_max`, plus about 200 bytes per device for the
deduplication state and about 400 bytes per device for presence tracking.
"""

from dataclasses import dataclass

from edgewater import limits
from edgewater.limits import KIB, MIB, RING_WEIGHT_MAX
from edgewater.protocol.mqtt_url import MQTT_URL_DEFAULT
from edgewater.settings.loading import setting, shared_section
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.shard_sets import GROUPED


@dataclass(frozen=True, kw_only=True)
class BridgeSettings:
    """All settings of one bridge process."""

    mqtt: str = setting(
        MQTT_URL_DEFAULT, help="MQTT brokers: mqtt(s)://[user:password@]host[:port], separated by commas"
    )
    mqtt_version: str = setting("3.1.1", help="MQTT protocol version", choices=("3.1.1", "5"))
    embedded_mqtt: str = setting(
        "", help="set by `up` to the URL in mqtt of its own broker, to which mqtt_version does not apply"
    )
    mqtt_subscribe_filters_max: int = setting(
        0, help="maximum topic filters in one SUBSCRIBE or UNSUBSCRIBE (AWS IoT Core: 8); 0: no limit", minimum=0
    )
    mqtt_connection_filters_max: int = setting(
        0,
        help="maximum topic filters on one connection (AWS IoT Core: 50); the bridge then opens as many connections to "
        "each broker as all 768 filters would need; 0: no limit",
        minimum=0,
    )
    bootstrap_servers: str = setting(
        "127.0.0.1:9092", help="address of the message log (Kafka): host:port[,host:port...]"
    )
    identity: str = setting(
        "",
        help="folder with the TLS key, certificate and CAs for mqtts brokers, and for the log unless [kafka_client] "
        "says how to secure it; empty: no TLS",
    )
    run_dir: str = setting("", help="directory for the status file; empty: none")
    name: str = setting(
        "bridge", help="unique name of this bridge, used in the consumer group, the status file and client ids"
    )
    partitions: int = setting(
        4,
        help="number of partitions when the log's topics are created; change it later with `edgewater shards`; unless "
        "it is set, the embedded log of `up` starts with 1",
        minimum=1,
        maximum=1000,
    )
    shards: str = setting(
        GROUPED,
        help="shards whose devices this bridge serves: `group` balances them among all bridges with this value; "
        "ranges such as 0-127,200 assign them statically",
    )
    weight: float = setting(
        1.0,
        help="relative share of the group's shards that this bridge gets (0: none)",
        minimum=0,
        maximum=RING_WEIGHT_MAX,
    )
    session_timeout_s: float = setting(
        6.0, help="time without a heartbeat after which the group considers a bridge dead", minimum=1, maximum=300
    )
    in_flight_bytes_max: int = setting(
        16 * MIB,
        help="maximum bytes in flight to the log; at the limit, backpressure is applied to the MQTT brokers",
        minimum=MIB,
        maximum=1024 * MIB,
    )
    in_flight_records_max: int = setting(4096, help="maximum records in flight to the log", minimum=16, maximum=100_000)
    flush_interval_s: float = setting(
        0.02, help="how long acknowledgements are collected before they are sent to devices", minimum=0.001, maximum=5
    )
    repeat_interval_s: float = setting(
        0.5,
        help="minimum time between repeated acknowledgements to a device that sends duplicates or gaps",
        minimum=0.01,
    )
    linger_s: float = setting(
        0.01,
        help="how long the producer waits to batch appends (Kafka's linger.ms); unless it is 0, up to 0.1 s while more "
        "messages are waiting to be read or many devices are sending at once",
        minimum=0,
        maximum=0.2,
    )
    delivery_timeout_s: float = setting(
        30.0, help="time after which an unacknowledged append fails", minimum=1, maximum=600
    )
    checkpoint_records: int = setting(
        10_000, help="number of records after which a partition's deduplication state is checkpointed", minimum=1
    )
    checkpoint_interval_s: float = setting(30.0, help="time after which a changed state is checkpointed", minimum=0.1)
    devices_max: int = setting(
        100_000, help="maximum number of devices tracked; the least recently seen is evicted", minimum=1
    )
    log_timeout_s: float = setting(5.0, help="timeout for requests to the log", minimum=0.1, maximum=60)
    stop_timeout_s: float = setting(
        5.0, help="how long to wait for appends in flight at shutdown", minimum=0, maximum=60
    )
    kafka_client: KafkaConnection = shared_section(KafkaConnection(), inherited=("bootstrap_servers",))

    @property
    def log_connection(self) -> KafkaConnection:
        return self.kafka_client.override(self.bootstrap_servers, shared_identity=self.identity)


assert BridgeSettings().in_flight_bytes_max >= 16 * limits.BATCH_BYTES_MAX > 16 * KIB
