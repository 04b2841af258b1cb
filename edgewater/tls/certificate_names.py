"""The names in certificates that grant a role. A device name has no colon, so it can never be one of them."""

from __future__ import annotations

__all__ = ["CONSOLE_SERVICE", "CONTROLLER_SERVICE", "LOCAL_USER", "USER_PREFIX", "is_user"]

CONTROLLER_SERVICE = "service:controller"
"""The controller. Devices run only the code that a certificate with this name has signed."""
CONSOLE_SERVICE = "service:console"
USER_PREFIX = "user:"
LOCAL_USER = "user:local"
"""The user of commands on the server itself. No token is issued for this name."""


def is_user(name: str) -> bool:
    """Return True for the name of a person, who may use the controller but neither the broker nor the log."""
    return name.startswith(USER_PREFIX)
