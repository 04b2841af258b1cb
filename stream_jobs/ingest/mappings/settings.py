"""Settings of the mapping process, from the section `[mapping]`. `definition/` parses the `[[mappings]]` themselves.

The mapping process turns third-party messages into rows in the message log.

Limits: memory is bounded by about four times `in_flight_bytes_max`, plus about 500 bytes per device. HTTP adds
about three times `http_body_bytes_max`.
"""

from dataclasses import dataclass

from edgewater.limits import KIB, MIB
from edgewater.protocol.mqtt_url import MQTT_URL_DEFAULT
from edgewater.settings.loading import setting, shared_section
from stream_jobs.ingest.mappings.decoding.payloads import PAYLOAD_BYTES_MAX
from stream_jobs.kafka.connection import KafkaConnection

NAME_DEFAULT = "mapping"
_FLUSH_INTERVAL_S = 0.5
_FLUSH_INTERVAL_MIN_S = 0.001


@dataclass(frozen=True, kw_only=True)
class MappingSettings:
    """All settings of one mapping process."""

    mqtt: str = setting(
        MQTT_URL_DEFAULT, help="MQTT brokers: mqtt(s)://[user:password@]host[:port], separated by commas"
    )
    mqtt_version: str = setting("3.1.1", help="MQTT protocol version", choices=("3.1.1", "5"))
    embedded_mqtt: str = setting(
        "", help="URL of Edgewater's own broker, to which mqtt_version does not apply; `up` sets it"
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
    name: str = setting(NAME_DEFAULT, help="name of this process in the status; give each standby its own")
    site: str = setting(
        "",
        help="any name; services with the same one stand by for each other, and others are independent; empty: decide "
        "by brokers and tokens",
    )
    partitions: int = setting(
        4,
        help="number of partitions when the log's topics are created; change it later with `edgewater shards`",
        minimum=1,
        maximum=1000,
    )
    flush_interval_s: float = setting(
        0.0,
        help="how long rows are collected into one batch; 0: 0.5, and up to 2 with low traffic from the broker of `up`",
        minimum=0,
        maximum=60,
    )
    batch_rows_max: int = setting(5000, help="number of rows after which a batch is full", minimum=1, maximum=60_000)
    payload_bytes_max: int = setting(
        PAYLOAD_BYTES_MAX,
        help="maximum size of a payload, or of a line of line protocol over HTTP; a larger one becomes a dead letter",
        minimum=1,
        maximum=PAYLOAD_BYTES_MAX,
    )
    in_flight_bytes_max: int = setting(
        16 * MIB,
        help="maximum bytes not yet durable in the log; at the limit, backpressure is applied to the MQTT brokers",
        minimum=MIB,
        maximum=1024 * MIB,
    )
    devices_max: int = setting(
        10_000,
        help="maximum number of devices tracked; the session of the least recently seen is closed",
        minimum=1,
        maximum=1_000_000,
    )
    linger_s: float = setting(
        0.002, help="how long the producer waits to batch appends (Kafka's linger.ms)", minimum=0, maximum=0.2
    )
    delivery_timeout_s: float = setting(
        30.0, help="time after which an unacknowledged append fails", minimum=1, maximum=600
    )
    log_timeout_s: float = setting(5.0, help="timeout for requests to the log", minimum=0.1, maximum=60)
    stop_timeout_s: float = setting(
        5.0, help="how long to wait for appends in flight at shutdown", minimum=0, maximum=60
    )
    http_host: str = setting("127.0.0.1", help="address to listen on, if a mapping has an http_token")
    http_port: int = setting(8086, help="port for those mappings; 0: any free one", minimum=0, maximum=65535)
    http_certificate_dir: str = setting(
        "", help="folder with key.pem and certificate.pem, with which that port serves HTTPS; empty: no TLS"
    )
    http_trusted_proxies: str = setting(
        "",
        help="addresses or networks of the reverse proxies that end TLS, separated by commas; that port then serves "
        "only them and this machine",
    )
    http_allow_plain: bool = setting(False, help="let other machines send their tokens and data without TLS")
    http_relay_host: str = setting(
        "",
        help="IP address at which other mapping services reach that port; a standby then passes connections on to the "
        "owner; empty: a standby answers 503",
    )
    http_body_bytes_max: int = setting(
        16 * MIB, help="maximum size of a request's body, also when it is unpacked", minimum=KIB, maximum=256 * MIB
    )
    kafka_client: KafkaConnection = shared_section(KafkaConnection(), inherited=("bootstrap_servers",))

    @property
    def partner_file_name(self) -> str:
        """The file in the run directory that exists once the service has met a partner."""
        return f"{self.name}.had-partner"

    @property
    def ordinary_flush_interval_s(self) -> float:
        """How long rows are collected, unless `QuietRhythm` holds them."""
        return max(_FLUSH_INTERVAL_MIN_S, self.flush_interval_s or _FLUSH_INTERVAL_S)

    @property
    def log_connection(self) -> KafkaConnection:
        return self.kafka_client.override(self.bootstrap_servers, shared_identity=self.identity)
