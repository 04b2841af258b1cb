"""Find the levels of a topic that identify its sender, for the presets whose default `device` leaves some out.

All topics of one sender must give the same identity, or its series would be split.
"""

from collections.abc import Callable

Identify = Callable[[str], str]
"""Takes a topic, and returns the levels that identify its sender, joined by "/"."""

_TASMOTA_PREFIXES = ("tele", "stat", "cmnd")


def identify_by_levels(start: int, end: int | None = None) -> Identify:
    return lambda topic: "/".join(topic.split("/")[start:end])


def identify_sparkplug(topic: str) -> str:
    _namespace, group, _kind, *node_and_device = topic.split("/")
    return "/".join((group, *node_and_device))


def identify_tasmota(topic: str) -> str:
    """Leave out the prefix, which differs among a device's topics, wherever its FullTopic has put it."""
    *groups, device, _kind = topic.split("/")
    del groups[next((index for index, level in enumerate(groups) if level in _TASMOTA_PREFIXES), 0)]
    return "/".join((*groups, device))


def identify_zwave(topic: str) -> str:
    """Return the location and the node, after the gateway's prefix unless that is the usual one."""
    sender_and_class, _, _ = topic.partition("/endpoint_")
    return sender_and_class.rpartition("/")[0].removeprefix("zwave/")
