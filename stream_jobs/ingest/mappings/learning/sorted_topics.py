"""Sort sampled topics into those of recognized systems, those that need an explicit mapping, and the skipped ones.

A device is recognized by a topic from which a preset makes rows. The other topics that its firmware publishes then
belong to that system too, so nothing is inferred for them. A topic of the same shape from another sender does not.
"""

import dataclasses
import re
from collections import defaultdict
from collections.abc import Sequence

from edgewater.errors import SettingsError
from stream_jobs.ingest.mappings.decoding.payloads import PAYLOAD_BYTES_MAX, BinaryPayloadError
from stream_jobs.ingest.mappings.formats.detection import describe_binary, detect_format

from .known_systems import detect_preset, list_device_branches
from .records import is_measured
from .samples import Sample, SampledMessage, list_leaves, parse_sample
from .statestream import find_statestreams
from .tables import parse_table
from .tracing import decode_samples

_NOT_FROM_A_DEVICE = re.compile(
    r"homeassistant/(status|.*/config)|tasmota/discovery/.*|esphome/(discover|ping)(/.*)?"
    r"|cmnd/.*|.*/(set|get|cmd|command)"
)


@dataclasses.dataclass
class System:
    """The sampled topics of the devices that one preset reads."""

    preset: str
    format: str
    filters: dict[str, str] = dataclasses.field(default_factory=dict)
    """Maps each topic that was recognized on its own to a filter for topics of its kind."""
    companions: list[str] = dataclasses.field(default_factory=list)
    """The other topics of the same devices."""


class SortedTopics:
    """Each topic in `payloads` is in one of `systems`, `statestreams`, `explicit` and `skipped`."""

    def __init__(self, messages: Sequence[SampledMessage], now_us: int) -> None:
        self.systems: dict[tuple[str, str], System] = {}
        self.statestreams: dict[str, list[str]] = {}
        """Maps a base topic to the topics of its states."""
        self.explicit: dict[str, list[Sample]] = {}
        self.skipped: dict[str, str] = {}
        self.formats: dict[str, str] = {}
        self._doubtful: set[str] = set()
        self._now_us = now_us

        self.payloads: dict[str, list[bytes]] = defaultdict(list)
        for topic, payload in messages:
            self.payloads[topic].append(payload)

        valid = [topic for topic in self.payloads if self._check_limits(topic)]
        remaining = self._take_statestreams(valid)
        for topic in remaining:
            self._add(topic)
        self._claim_companions(remaining)

    @property
    def doubts(self) -> list[list[str]]:
        return [[f"{topic}: skipped: {reason}"] for topic, reason in self.skipped.items() if topic in self._doubtful]

    def skip(self, topic: str, reason: str, *, is_doubt: bool) -> None:
        self.skipped[topic] = reason
        if is_doubt:
            self._doubtful.add(topic)

    def parse_samples(self, topic: str, payload_format: str) -> list[Sample]:
        return [parse_sample(SampledMessage(topic, payload), payload_format) for payload in self.payloads[topic]]

    def _check_limits(self, topic: str) -> bool:
        """Skip the topic and return False if no mapping can read it."""
        if not topic or re.search(r"[+#\0]", topic):
            self.skip(topic, "this is not a valid topic", is_doubt=True)
        elif min(map(len, self.payloads[topic])) > PAYLOAD_BYTES_MAX:
            is_device_list = topic.endswith(("/bridge/devices", "/bridge/definitions", "/bridge/info"))  # Zigbee2MQTT's
            self.skip(topic, f"its payloads have more than {PAYLOAD_BYTES_MAX} bytes", is_doubt=not is_device_list)
        return topic not in self.skipped

    def _take_statestreams(self, topics: Sequence[str]) -> list[str]:
        """Sort the topics of Home Assistant's entities, and return the others."""
        all_entities = set()
        for base, entities in find_statestreams({topic: self.payloads[topic] for topic in topics}).items():
            self.statestreams[base] = [f"{entity}/state" for entity in entities]
            all_entities.update(entities)

        others = []
        for topic in topics:
            entity, _, attribute = topic.rpartition("/")
            if entity not in all_entities:
                others.append(topic)
            elif attribute != "state":
                self.skip(topic, "it is an attribute of an entity of Home Assistant", is_doubt=False)
        return others

    def _add(self, topic: str) -> None:
        payloads = self.payloads[topic]
        detected = detect_format(topic, payloads)
        if detected.format is None:
            error = detected.problems[0]
            reason = str(error)
            if isinstance(error, BinaryPayloadError):
                advice = describe_binary(topic, max(payloads, key=len))
                reason += f"; {advice}; a recording of binary payloads needs --hex"
            self.skip(topic, reason, is_doubt=True)
            return

        # A preset's system sends numbers as numbers, so its texts are not split.
        is_plain = detected.format == "text" and detect_preset(topic, [""]) is not None
        self.formats[topic] = "json" if is_plain else detected.format
        samples = self.parse_samples(topic, self.formats[topic])

        if not any(payloads) or (detected.format != "sparkplug" and not detected.values):
            self.skip(topic, "its payloads are empty", is_doubt=False)
        elif self._try_preset(topic, samples):
            return
        elif _NOT_FROM_A_DEVICE.fullmatch(topic):
            self.skip(topic, "it seems to carry commands or discovery messages", is_doubt=False)
        else:
            self.explicit[topic] = samples

    def _try_preset(self, topic: str, samples: list[Sample]) -> bool:
        """Return False if there is no preset for the topic, or if its preset would drop all of its numbers."""
        payload_format = self.formats[topic]
        detected = detect_preset(topic, [sample.value for sample in samples])
        if detected is None or payload_format == "influx":
            return False

        preset, topic_filter = detected
        try:
            mapping = parse_table({"preset": preset, "topic": topic_filter, "format": payload_format})
        except SettingsError:
            return False  # The preset cannot be combined with this format.

        rows, errors = decode_samples(mapping, samples, self._now_us)
        if payload_format == "sparkplug" or any(rows):
            # The format json-in-string reads plain JSON too, so one mapping serves both.
            base_format = payload_format.removesuffix("-in-string")
            system = self.systems.setdefault((preset, base_format), System(preset, base_format))
            system.filters[topic] = topic_filter
            if payload_format != base_format:
                system.format = payload_format
            return True

        has_numbers = any(is_measured(*leaf) for sample in samples for leaf in list_leaves(sample.value))
        # Meshtastic's waypoints have numbers, and share their topic with the packets that the preset stores.
        is_dropped_on_purpose = mapping.ignores(topic) or "/$" in topic or (preset == "meshtastic" and not errors)
        if has_numbers and not is_dropped_on_purpose:
            return False
        self.skip(topic, f"the preset {preset} takes nothing from it", is_doubt=False)
        return True

    def _claim_companions(self, topics: Sequence[str]) -> None:
        owners: dict[str, System] = {}
        for system in self.systems.values():
            for topic in system.filters:
                owners |= dict.fromkeys(list_device_branches(system.preset, topic), system)

        for topic in topics:
            if topic not in self.explicit and topic not in self.skipped:
                continue

            branch = topic
            while branch and branch not in owners:
                branch = branch.rpartition("/")[0]
            if branch:
                owners[branch].companions.append(topic)
                self.explicit.pop(topic, None)
                self.skipped.pop(topic, None)
                self._doubtful.discard(topic)
