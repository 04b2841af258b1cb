"""The names in certificates that grant a role. A device name has no colon, so it can never be one of them."""

from __future__ import annotations

CONTROLLER_SERVICE = "service:controller"
"""The controller. Devices run only the code that a certificate with this name has signed."""
CONSOLE_SERVICE = "service:console"
CA_SERVICE = "service:ca"
"""The CA's own server. The CA issues this name to nobody else."""
GATEWAY_SERVICE = "service:gateway"
LOG_SERVICE = "service:log"
MQTT_SERVICE = "service:mqtt"
BUILT_IN_SERVICES = (
    CA_SERVICE,
    CONSOLE_SERVICE,
    CONTROLLER_SERVICE,
    GATEWAY_SERVICE,
    LOG_SERVICE,
    MQTT_SERVICE,
    "service:alarms",
    "service:bridge",
    "service:import",
    "service:mapping",
    "service:operator",
    "service:worker",
)
VERIFIED_BY_DEVICES = (CA_SERVICE, CONTROLLER_SERVICE, MQTT_SERVICE)
"""The services whose certificates are valid from 1970 on, because devices check them by their own clocks."""
AUTHORITY_PREFIX = "Edgewater authority "
"""The beginning of the name of every CA that Edgewater creates."""
USER_PREFIX = "user:"
LOCAL_USER = "user:local"
"""The user of commands on the server itself. No token is issued for this name."""
HOST_PREFIX = "host:"


def is_host(name: str) -> bool:
    """Return True for the name of a cluster's further host, whose own certificate is valid only at the CA."""
    return name.startswith(HOST_PREFIX)


def is_user(name: str) -> bool:
    """Return True for the name of a person, who may use the controller but neither the broker nor the log."""
    return name.startswith(USER_PREFIX)
