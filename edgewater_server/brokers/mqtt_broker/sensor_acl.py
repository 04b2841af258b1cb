"""Define the topics that a password user may access: those of one device, in the layouts of common firmware.

    NAME/#                       Shelly (second generation and later), ESPHome
    shellies/NAME/#              Shelly (first generation)
    tele/NAME/#, stat/NAME/#     Tasmota, which receives commands at cmnd/NAME/#
    sensors/NAME/#               any device that sends one plain number per topic

Topics under `edgewater/` are always denied, because they are reserved for devices with certificates.
"""

from collections.abc import Iterable, Iterator, Sequence

from edgewater.errors import RejectError
from edgewater.protocol.topic_filters import filter_covers

from .acl import Access, AclRule, Action
from .command_topics import CommandTopic

_EDGEWATER_LEVEL = "edgewater"
_READ_WRITE_FILTERS = ("{}/#", "shellies/{}/#", "sensors/{}/#")
_WRITE_FILTERS = ("tele/{}/#", "stat/{}/#")
LEVELS_BEFORE_LOGIN = frozenset(text.partition("/")[0] for text in (*_READ_WRITE_FILTERS[1:], *_WRITE_FILTERS))
_READ_FILTERS = ("cmnd/{}/#", "cmnd/tasmotas/#", "shellies/command")
"""The last two filters are broadcasts to all devices of one brand."""
_FILTERS_BY_ACCESS: dict[Access, tuple[str, ...]] = {
    "readwrite": _READ_WRITE_FILTERS,
    "write": _WRITE_FILTERS,
    "read": _READ_FILTERS,
}
_DISCOVERY_PREFIXES = ("esphome/discover", "homeassistant/", "shellies/announce", "tasmota/")
_SHARED_TOP_LEVELS = (
    _EDGEWATER_LEVEL,
    "homeassistant",
    "tasmota",
    *(each.partition("/")[0] for each in (*_READ_WRITE_FILTERS[1:], *_WRITE_FILTERS, *_READ_FILTERS)),
)
"""First topic levels that many devices share, in addition to those of the mapping presets."""


def check_sensor_name(name: str) -> str:
    """Return `name`. Raise RejectError if its topics would include those of other devices."""
    from stream_jobs.ingest.mappings.definition.presets import PRESETS

    if name in _SHARED_TOP_LEVELS or any(name == preset.topic.partition("/")[0] for preset in PRESETS.values()):
        raise RejectError(f"{name}/... are the topics of many devices; give this one a name of its own")
    return name


def describe_allowed_topics(name: str) -> str:
    """Return the advice to show when the user `name` is denied a topic."""
    allowed = ", ".join(template.format(name) for template in (*_READ_WRITE_FILTERS, *_WRITE_FILTERS))
    return f"only {allowed}: set its topic so, or allow it with grants = '{name} readwrite TOPIC/#' in [mqtt]"


def describe_open_commands(commands: Sequence[CommandTopic], names: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each user whose own topics include another device's command. Mosquitto allows those."""
    for name in names:
        own_filters = [template.format(name) for template in (*_READ_WRITE_FILTERS, *_WRITE_FILTERS)]
        for command in commands:
            if command.narrow(name) != command and any(filter_covers(own, command.filter) for own in own_filters):
                yield (
                    f"the user {name} may publish {command.filter}, the command of control {command.control}; "
                    "unless that user is the actuator, choose a topic outside its own"
                )


def is_routine_denial(action: Action, topic: str) -> bool:
    """Return True if such devices attempt this by default, for other systems, so a denial needs no report."""
    return action == "subscribe to" or topic.startswith(_DISCOVERY_PREFIXES)


def sensor_rules(name: str) -> list[AclRule]:
    """Return the ACL rules of the password user `name`."""
    rules = [AclRule(name, "deny", f"{_EDGEWATER_LEVEL}/#")]
    for access, filters in _FILTERS_BY_ACCESS.items():
        rules += [AclRule(name, access, template.format(name)) for template in filters]
    return rules
