"""Define the `[ca]` settings, which `edgewater ca serve` uses."""

from dataclasses import dataclass

from edgewater.settings.loading import setting

TOKEN_LIFE_MAX_S = 30 * 24 * 3600


@dataclass(frozen=True, kw_only=True)
class CaSettings:
    """The server from which devices and services request their certificates."""

    host: str = setting("127.0.0.1", help="address to listen on; 0.0.0.0 means all interfaces")
    port: int = setting(8443, help="port to listen on (0: any free one, see the status file)", minimum=0, maximum=65535)
    url: str = setting("", help="URL that devices use, https://host:port; empty: built from host and port")
    mqtt_port: int = setting(
        0,
        help="TLS port of the MQTT broker on the host of url, for join commands (0: that of `up`, or none)",
        minimum=0,
        maximum=65535,
    )
    connections_max: int = setting(64, help="maximum concurrent connections; more are closed", minimum=1, maximum=1000)
    request_timeout_s: float = setting(10.0, help="seconds after which a connection is closed", minimum=0.1, maximum=60)
    invalid_tokens_max: int = setting(
        20, help="invalid tokens allowed per address and minute", minimum=1, maximum=10_000
    )
