"""List the brokers of a bridge, a gateway or a controller: those in its settings, and those of the other hosts.

`up` restarts these services when the hosts change. A renewed certificate is loaded at the next connection.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from edgewater.protocol.mqtt_url import parse_mqtt_url
from stream_jobs.cluster.hosts import get_cluster


@dataclass(frozen=True, slots=True)
class BrokerTarget:
    """A broker to connect to, and the folder with the certificate for it."""

    url: str
    identity: str = ""
    host: str = ""
    """The host of the cluster whose broker this is, or ""."""
    is_on_other_host: bool = False


def list_brokers(urls: Sequence[str], identity: str, role: str, own_url: str = "") -> list[BrokerTarget]:
    """Return the brokers at `urls`, followed by those of the other hosts. `own_url` is that of this host's broker.

    The other hosts get the cluster's certificate for `role`, because `identity` also turns on TLS elsewhere.
    """
    cluster = get_cluster()
    if cluster is None:
        return [BrokerTarget(url, identity) for url in urls]

    host_identity = str(cluster.get_identity(role))
    others = [
        BrokerTarget(f"mqtts://{host.broker}", host_identity, host.name, is_on_other_host=True)
        for host in cluster.others
    ]

    # A broker that the settings name too would deliver each message twice.
    addresses = {parse_mqtt_url(other.url).host_and_port for other in others}
    configured = [
        BrokerTarget(url, identity, cluster.own_name if url == own_url else "")
        for url in urls
        if parse_mqtt_url(url).host_and_port not in addresses
    ]
    return [*configured, *others]
