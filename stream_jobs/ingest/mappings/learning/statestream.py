"""Recognize Home Assistant's MQTT Statestream, whose topics BASE/DOMAIN/ENTITY/state have the shape of ESPHome's."""

from collections.abc import Mapping as Map
from collections.abc import Sequence

from stream_jobs.ingest.mappings.definition.presets import ESPHOME_COMPONENTS

from .samples import Keys

_OWN_DOMAINS = (
    "automation",
    "device_tracker",
    "input_boolean",
    "input_datetime",
    "input_number",
    "input_select",
    "input_text",
    "media_player",
)
"""Domains that ESPHome lacks, and that other senders are unlikely to use as a level."""
_OWN_ENTITIES = ("sun/sun", "zone/home")
_ATTRIBUTES = ("last_changed", "last_updated", "friendly_name")
_OWN_STATES = {
    "binary_sensor": {b"on", b"off", b"unavailable", b"unknown"},
    "sensor": {b"unavailable"},
    "switch": {b"unavailable"},
    "light": {b"unavailable"},
}
"""ESPHome sends ON, OFF and nan instead."""


def find_statestreams(payloads: Map[str, Sequence[bytes]]) -> dict[str, list[str]]:
    """Map each base topic of a Statestream to its entities, as BASE/DOMAIN/ENTITY."""
    entities: dict[str, list[str]] = {}
    confirmed = set()
    for topic, states in payloads.items():
        levels = topic.rsplit("/", 3)
        if len(levels) < 4 or levels[-1] != "state":
            continue

        base, domain, name, _ = levels
        entity = topic.removesuffix("/state")
        if f"{entity}/config" in payloads or any(state.startswith(b"{") for state in states):
            continue  # Devices that announce themselves to Home Assistant often publish beside their announcement.

        entities.setdefault(base, []).append(entity)
        has_attributes = domain in ESPHOME_COMPONENTS and any(f"{entity}/{key}" in payloads for key in _ATTRIBUTES)
        is_own_entity = domain in _OWN_DOMAINS or f"{domain}/{name}" in _OWN_ENTITIES
        # ESPHome's text sensors may send any word, but only ESPHome has a `debug` topic.
        has_own_state = not _OWN_STATES.get(domain, set()).isdisjoint(states) and f"{base}/debug" not in payloads
        if "statestream" in base.lower() or has_attributes or is_own_entity or has_own_state:
            confirmed.add(base)
    return {base: names for base, names in entities.items() if base in confirmed}


def make_statestream_keys(base: str, *, is_alone: bool) -> Keys:
    """Return the mapping of docs/home-assistant.md. Several instances are named after their base topics."""
    depth = base.count("/") + 1
    return {
        "topic": f"{base}/+/+/state",
        "device": "home" if is_alone else f"{{:{depth}}}",
        "reading": f"{{{depth}}}.{{{depth + 1}}}",
    }
