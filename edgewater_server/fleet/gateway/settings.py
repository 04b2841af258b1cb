"""The settings of `edgewater gateway`, section `gateway`."""

from dataclasses import dataclass

from edgewater.protocol.mqtt_url import MQTT_URL_DEFAULT
from edgewater.settings.loading import setting

PORT = 8090


@dataclass(frozen=True, kw_only=True)
class GatewaySettings:
    """Settings of the gateway, which forwards HTTP calls to functions on devices."""

    host: str = setting("127.0.0.1", help="address to listen on; any address other than loopback requires identity")
    port: int = setting(PORT, help="port to listen on (0: any free one, see the status file)", minimum=0, maximum=65535)
    url: str = setting(
        "", help="its URL for clients, which on other machines read it from the environment; empty: host and port"
    )
    mqtt: str = setting(MQTT_URL_DEFAULT, help="all brokers that devices use, separated by commas")
    identity: str = setting("", help="folder with the certificate of service:gateway; callers then need one too")
    lake: str = setting("", help="lake whose device registry assigns devices to sites; empty: no calls to sites")
    calls_max: int = setting(
        512, help="maximum number of concurrent calls; further ones are rejected", minimum=1, maximum=10_000
    )
    name: str = setting("gateway", help="name of the status file")
    run_dir: str = setting("", help="folder for the status file; empty: none is written")
