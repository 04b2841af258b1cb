"""Validate the names and hosts in certificates. A device uses its own name, and a service uses `service:<role>`.

Device names cannot contain a colon, so a device called "bridge" cannot be mistaken for the bridge service.
"""

from __future__ import annotations

import ipaddress
import re

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol.names import check_device
from edgewater.tls.enrollment_messages import CA_SERVICE

__all__ = ["NAME_CHARACTERS_MAX", "SERVICE_PREFIX", "check_host", "check_subject_name", "is_service"]

NAME_CHARACTERS_MAX = 64
HOSTS_MAX = 20
SERVICE_PREFIX = "service:"
_ROLE = re.compile(r"[a-z][a-z0-9_.-]*\Z")
_HOST = re.compile(
    r"(?=.{1,253}\Z)(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?)*\Z"
)


def is_service(name: str) -> bool:
    """Return True for a service name. Unlike a device name, it can be shared by several machines."""
    return name.startswith(SERVICE_PREFIX)


def check_subject_name(name: str) -> str:
    """Return `name` if a certificate can be issued for it. Raise RejectError otherwise."""
    if len(name) > NAME_CHARACTERS_MAX:
        raise LimitError(
            "the name's length",
            len(name),
            NAME_CHARACTERS_MAX,
            "a certificate cannot hold a longer name; choose a shorter one",
        )
    if not is_service(name):
        return check_device(name)
    if name == CA_SERVICE:
        raise RejectError(f"{CA_SERVICE} is reserved: devices recognize the CA service by it; choose another role")
    if _ROLE.match(name.removeprefix(SERVICE_PREFIX)) is None:
        raise RejectError(
            f"{quote_value(name)} names no service; write service: and a role such as bridge, worker or mqtt"
        )
    return name


def check_host(host: str) -> str:
    """Return `host` in normalized form. Raise RejectError unless it is a valid host name or IP address."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        if _HOST.match(host) is None:
            raise RejectError(f"{quote_value(host)} is not a valid host name or address") from None
        return host.lower()
