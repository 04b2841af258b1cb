"""Find the devices whose readings come from Home Assistant, so that `[home_assistant]` does not send them back.

MQTT Statestream publishes every entity to BASE/DOMAIN/ENTITY/state, including those that the export has created. Each
reading that was sent back would become a new entity, and that a new reading, without end.

Limits: only the mappings in the same settings file are known.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from edgewater.errors import RejectError
from edgewater.protocol.names import sanitize_device_name
from edgewater.status.notices import Notice
from edgewater.text.name_patterns import make_matcher
from lake.devices.selector import Selector
from stream_jobs.ingest.mappings.definition.topic_patterns import NameTemplate

_USUAL_BASES = ("statestream", "homeassistant")


class StatestreamDevices:
    """The devices of the Statestream mappings among `mappings`, except those that `selector` asks for by name.

    `mappings` is the unchecked value of `[[mappings]]`, whose errors the mapping service reports. `prefix` is that of
    the export's topics. `notices` warns of each mapping whose devices may still be exported.
    """

    def __init__(self, mappings: object, selector: Selector, prefix: str) -> None:
        self._requested = tuple(name for name in selector.names if name != "*")
        self._patterns: tuple[str, ...] = ()
        self.notices: list[Notice] = []

        for mapping in mappings if isinstance(mappings, list) else ():
            if isinstance(mapping, dict):
                for pattern in dict.fromkeys(_list_device_patterns(mapping, prefix)):
                    self._add_pattern(str(mapping.get("name")), pattern, selector)

    def __contains__(self, device: object) -> bool:
        return _matches(self._patterns, str(device)) and not _matches(self._requested, str(device))

    def _add_pattern(self, mapping: str, pattern: str, selector: Selector) -> None:
        if not pattern.strip("*-_."):
            # Such a pattern would also exclude the devices of all other sources.
            if not (self._requested or selector.registry_keys):
                self._warn(mapping, 'begin the mapping\'s device with a fixed text, such as "home-"')
            return

        self._patterns += (pattern,)
        if _matches(self._requested, pattern) or any(_matches((pattern,), name) for name in self._requested):
            self._warn(mapping, f"leave {pattern} out of device in [home_assistant]")

    def _warn(self, mapping: str, advice: str) -> None:
        text = (
            f"[home_assistant] sends the readings of mapping {mapping} back to Home Assistant, where they multiply "
            f"without end unless Statestream excludes them; {advice}"
        )
        self.notices.append(Notice(level="warning", kind="echo of mapping", name=mapping[:100], text=text[:500]))


def _matches(patterns: tuple[str, ...], name: str) -> bool:
    return bool(patterns and make_matcher(patterns)(name))


def _list_device_patterns(mapping: Mapping[str, Any], prefix: str) -> Iterator[str]:
    """Yield shell-style patterns for the devices under which a mapping stores Home Assistant's states."""
    bases = (*_USUAL_BASES, prefix)
    device = str(mapping.get("device", ""))
    if mapping.get("preset") == "esphome" and not device:
        # ESPHome's topics have the same shape, so this preset takes the base topic for a device.
        yield from map(sanitize_device_name, bases)
        return

    topics = mapping.get("topic", [])
    for topic in topics if isinstance(topics, list) else [topics]:
        levels = str(topic).split("/")
        if _is_statestream(levels, str(mapping.get("reading", "")), bases):
            yield _build_pattern(device, levels)


def _is_statestream(levels: list[str], reading: str, bases: tuple[str, ...]) -> bool:
    """Return True if a filter has Statestream's shape, and either a usual base or entity ids as readings' names."""
    if levels[-1] == "#":
        return len(levels) > 1 and (levels[-2] in bases or "statestream" in "/".join(levels))
    if len(levels) < 4 or levels[-1] not in ("state", "+"):
        return False
    if levels[-4] in bases or "statestream" in levels[-4]:
        return True

    entity_ids = ("{-3}.{-2}", f"{{{len(levels) - 3}}}.{{{len(levels) - 2}}}")
    return levels[-3:] == ["+", "+", "state"] and "+" not in levels[:-3] and reading in entity_ids


def _build_pattern(template: str, levels: list[str]) -> str:
    """Return a pattern for the names that a device template gives for the topics of a filter."""
    topic = "/".join(levels).replace("#", "+/+/+")
    try:
        name = NameTemplate(template).fill(topic, lambda _path: "+")
    except RejectError:
        return "*"  # The template is missing or invalid, so the names are unknown.
    return "*".join(sanitize_device_name(text) if text.strip(".") else text for text in name.split("+"))
