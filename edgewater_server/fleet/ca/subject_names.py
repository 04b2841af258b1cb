"""Validate the names and hosts in certificates. A device has its own name, a service `service:ROLE`, a person
`user:NAME`, and a cluster's further host `host:NAME`.

Device names cannot contain a colon, so a device called "bridge" cannot be mistaken for the bridge service.
"""

import ipaddress
import re

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol.names import check_device
from edgewater.tls.certificate_names import CA_SERVICE, HOST_PREFIX, USER_PREFIX, is_host, is_user
from stream_jobs.cluster.hosts import FIRST_HOST

NAME_CHARACTERS_MAX = 64
HOSTS_MAX = 50
SERVICE_PREFIX = "service:"
_ROLE = re.compile(r"[a-z][a-z0-9_.-]*\Z")
_USER = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@-]*\Z")
_HOST_NAME_CHARACTERS_MAX = 24
_HOST_NAME = re.compile(rf"[a-z0-9][a-z0-9-]{{0,{_HOST_NAME_CHARACTERS_MAX - 1}}}\Z")
"""It becomes a part of producer names and of the names of Kafka's members, in which a dot separates the parts."""
_HOST = re.compile(
    r"(?=.{1,253}\Z)(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?)*\Z"
)


def is_service(name: str) -> bool:
    """Return True for a service name. Unlike a device name, it can be shared by several machines."""
    return name.startswith(SERVICE_PREFIX)


def is_device(name: str) -> bool:
    """Return True unless `name` is that of a service, a person or a host."""
    return not (is_service(name) or is_user(name) or is_host(name))


def check_host_name(subject: str) -> str:
    """Return the NAME of `host:NAME`. Raise RejectError unless a further host can have it."""
    name = subject.removeprefix(HOST_PREFIX)
    if name == FIRST_HOST:
        raise RejectError(f"{subject} is reserved for the host with the CA; choose another name")
    if _HOST_NAME.match(name) is None:
        raise RejectError(
            f"{quote_value(subject)} names no host; write host: and a name of up to {_HOST_NAME_CHARACTERS_MAX} "
            "lowercase letters, digits and '-', such as host:b"
        )
    return name


def check_subject_name(name: str) -> str:
    """Return `name` if a certificate can be issued for it. Raise RejectError otherwise."""
    if len(name) > NAME_CHARACTERS_MAX:
        raise LimitError(
            "the name's length",
            len(name),
            NAME_CHARACTERS_MAX,
            "a certificate cannot hold a longer name; choose a shorter one",
        )
    if is_device(name):
        return check_device(name)
    if is_host(name):
        raise RejectError(
            f"{quote_value(name)} is a host, which gets its certificates by joining: edgewater enroll host:NAME "
            "--host ADDRESS"
        )
    if is_user(name):
        if _USER.match(name.removeprefix(USER_PREFIX)) is None:
            raise RejectError(
                f"{quote_value(name)} names no user; write user: and a name of letters, digits, '_', '.', '@', '-'"
            )
        return name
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
