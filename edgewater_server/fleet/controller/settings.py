"""The settings of `edgewater controller run`, section `controller`."""

from dataclasses import dataclass

from edgewater.protocol.mqtt_url import MQTT_URL_DEFAULT
from edgewater.settings.loading import setting

PORT = 8444
DEVICES_MAX = 20_000


@dataclass(frozen=True, kw_only=True)
class ControllerSettings:
    """Settings of the controller, which deploys functions to devices."""

    dir: str = setting("edgewater-data/controller", help="folder for revisions, releases and secrets")
    identity: str = setting("", help="folder with the certificate of service:controller (required)")
    mqtt: str = setting(MQTT_URL_DEFAULT, help="all brokers that devices use, separated by commas")
    lake: str = setting("edgewater-data/lake", help="lake whose device registry decides which devices a target matches")
    gateway: str = setting("", help="URL of the gateway through which `edgewater logs` reaches devices; empty: none")
    host: str = setting("127.0.0.1", help="address to listen on; every client needs a certificate")
    port: int = setting(PORT, help="port to listen on (0: any free one, see the status file)", minimum=0, maximum=65535)
    url: str = setting(
        "", help="its URL for clients, which on other machines read it from the environment; empty: host and port"
    )
    offline_after_s: float = setting(
        150.0,
        help="time without a report after which a device counts as offline, beyond its send_interval_s",
        minimum=2,
        maximum=86_400,
    )
    devices_max: int = setting(
        DEVICES_MAX,
        help="maximum number of devices that accept deployments; further ones are ignored",
        minimum=1,
        maximum=1_000_000,
    )
    run_dir: str = setting("", help="folder for the status file; empty: none is written")
