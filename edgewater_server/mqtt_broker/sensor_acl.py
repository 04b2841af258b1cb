"""Define the topics that a password user may access: those of one device, in the layouts of common firmware.

    NAME/#                       Shelly (second generation and later), ESPHome
    shellies/NAME/#              Shelly (first generation)
    tele/NAME/#, stat/NAME/#     Tasmota, which receives commands at cmnd/NAME/#
    sensors/NAME/#               any device that sends one plain number per topic

Topics under `edgewater/` are always denied, because they are reserved for devices with certificates.
"""

from __future__ import annotations

from edgewater.errors import RejectError

from .acl import Action, Rule

__all__ = ["advice_on_topics", "check_sensor", "sensor_rules", "tries_by_itself"]

_OURS = "edgewater"
_BOTH = ("{}/#", "shellies/{}/#", "sensors/{}/#")
_WRITES = ("tele/{}/#", "stat/{}/#")
_READS = ("cmnd/{}/#", "cmnd/tasmotas/#", "shellies/command")
"""The last two filters are broadcasts to all devices of one brand."""
_GROUPS = (_OURS, "homeassistant", "tasmota", *(each.partition("/")[0] for each in (*_BOTH[1:], *_WRITES, *_READS)))
"""First topic levels that many devices share, in addition to those of the mapping presets."""


def check_sensor(name: str) -> str:
    """Return `name`. Raise RejectError if its topics would include those of other devices."""
    from stream_jobs.mappings.presets import PRESETS

    if name in _GROUPS or any(name == preset.topic.partition("/")[0] for preset in PRESETS.values()):
        raise RejectError(f"{name}/... are the topics of many devices; give this one a name of its own")
    return name


def advice_on_topics(name: str) -> str:
    """Return the advice to show when the user `name` is denied a topic."""
    allowed = ", ".join(template.format(name) for template in (*_BOTH, *_WRITES))
    return f"only {allowed}: set its topic so, or allow it with grants = '{name} readwrite TOPIC/#' in [mqtt]"


def tries_by_itself(action: Action, topic: str) -> bool:
    """Return True if such devices attempt this by default, for other systems, so a denial needs no report."""
    return action == "subscribe to" or topic.startswith(("homeassistant/", "tasmota/", "shellies/announce"))


def sensor_rules(name: str) -> list[Rule]:
    """Return the ACL rules of the password user `name`."""
    rules = [Rule(name, "deny", f"{_OURS}/#")]
    for access, filters in (("readwrite", _BOTH), ("write", _WRITES), ("read", _READS)):
        rules += [Rule(name, access, template.format(name)) for template in filters]
    return rules
