"""Which topics a user with a password has: those of one device, as the usual makes write them. Pure.

    NAME/#                       Shelly from the second generation on, ESPHome
    shellies/NAME/#              Shelly of the first generation
    tele/NAME/#, stat/NAME/#     Tasmota, which hears commands at cmnd/NAME/#
    sensors/NAME/#               whatever sends a plain number for each topic

Nothing below `edgewater/`: there devices with certificates speak for themselves.
"""

from __future__ import annotations

from edgewater.errors import RejectError

from .acl import Action, Rule

__all__ = ["advice_on_topics", "check_sensor", "sensor_rules", "tries_by_itself"]

_OURS = "edgewater"
_BOTH = ("{}/#", "shellies/{}/#", "sensors/{}/#")
_WRITES = ("tele/{}/#", "stat/{}/#")
_READS = ("cmnd/{}/#", "cmnd/tasmotas/#", "shellies/command")
"""The last two are for all devices of their make."""
_GROUPS = (_OURS, "homeassistant", "tasmota", *(each.partition("/")[0] for each in (*_BOTH[1:], *_WRITES, *_READS)))
"""First levels with the topics of many devices, beside those that mappings know."""


def check_sensor(name: str) -> str:
    """`name`, if its topics are those of one device only; RejectError otherwise."""
    from stream_jobs.mappings.presets import PRESETS

    if name in _GROUPS or any(name == preset.topic.partition("/")[0] for preset in PRESETS.values()):
        raise RejectError(f"{name}/... are the topics of many devices; give this one a name of its own")
    return name


def advice_on_topics(name: str) -> str:
    """What to do when it used another one."""
    own = ", ".join(each.format(name) for each in (*_BOTH, *_WRITES))
    return f"only {own}: set its topic so, or allow it with grants = '{name} readwrite TOPIC/#' in [mqtt]"


def tries_by_itself(action: Action, topic: str) -> bool:
    """Whether such devices do this without being told to, for other systems: that it is refused is no news."""
    return action == "subscribe to" or topic.startswith(("homeassistant/", "tasmota/", "shellies/announce"))


def sensor_rules(name: str) -> list[Rule]:
    """What it may do."""
    found = [Rule(name, "deny", f"{_OURS}/#")]
    for access, filters in (("readwrite", _BOTH), ("write", _WRITES), ("read", _READS)):
        found += [Rule(name, access, each.format(name)) for each in filters]
    return found
