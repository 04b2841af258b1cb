"""End the readings that a mapping's `ends_offline` names, by storing the text `unavailable` for them.

Guarantees: only readings that the device has sent are ended, and the end is later than the value that it ends.
"""

import functools
import itertools
import re
from collections.abc import Collection, Sequence

from edgewater.errors import DecodeError
from edgewater.text.name_patterns import make_matcher
from stream_jobs.ingest.mappings.decoding.availability import choose_state_parser, read_online_state
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.decoding.decoded_items import READING_BYTES, DecodedItem, UniformItems

from .sent_readings import SentReading, SentReadings

_UNAVAILABLE = "unavailable"
_OFFLINE_DEVICES_MAX = 131_072
_CACHED_NAMES_MAX = 4096
_CACHED_LAYOUTS_MAX = 64


class OfflineValues:
    """Follows the messages of one mapping."""

    def __init__(self, decoder: MessageDecoder, sent: SentReadings) -> None:
        self._decoder = decoder
        self._parse = choose_state_parser(decoder.mapping.format)
        self._sent = sent
        self._offline_devices: set[str] = set()

        # As in `scale`, only `*` is special.
        patterns = tuple(re.sub(r"[\[?]", r"[\g<0>]", entry) for entry in decoder.mapping.ends_offline)
        self._is_named = functools.lru_cache(_CACHED_NAMES_MAX)(make_matcher(patterns))
        # A device sends the same names in each message, so one look-up serves them all.
        self._select_named = functools.lru_cache(_CACHED_LAYOUTS_MAX)(self._list_named)

    def _list_named(self, *names: str) -> list[str]:
        return [name for name in dict.fromkeys(names) if self._is_named(name)]

    def follow_message(
        self, topic: str, payload: bytes, items: Collection[DecodedItem], received_us: int, *, retained: bool
    ) -> list[DecodedItem]:
        """Note the items of a valid message, and return an item for each value that the message ends."""
        is_online = read_online_state(topic, payload, self._parse)
        if is_online is not None:
            readings = self._follow_availability(topic, items, is_online=is_online)
            if is_online:
                self._follow_values(items, received_us, retained=retained)
        elif not items and self._decoder.mapping.preset == "victron":
            readings = self._find_withdrawn(topic, payload, received_us)
        else:
            readings = self._follow_values(items, received_us, retained=retained)

        if not readings:
            return []
        if self._decoder.mapping.kafka:
            # A chunk that is decoded again after a crash must give the same rows, although later values are known.
            readings = [reading for reading in readings if reading.first_received_us <= received_us]
        return [_make_end(reading, received_us) for reading in readings if self._is_named(reading.name)]

    def may_end_values(self, items: UniformItems) -> bool:
        """Return True if these items need `follow_message()`, as do the messages of STATE_TOPIC_ENDS."""
        return bool(items.cells or (self._offline_devices and not self._offline_devices.isdisjoint(items.devices)))

    def follow_uniform(self, items: UniformItems, received_us: Sequence[int]) -> None:
        """Note the items of messages that cannot end a value."""
        for name in ("",) if items.names else self._select_named(*items.readings, *items.texts):
            numbers = map(float, items.readings[name]) if name in items.readings else itertools.repeat(None)
            names = items.names or itertools.repeat(name)
            values = zip(items.devices, names, numbers, items.times_us, received_us, strict=False)
            if items.names:
                self._sent.note_values(itertools.compress(values, map(self._is_named, items.names)))
            else:
                self._sent.note_values(values)

    def _follow_availability(self, topic: str, items: Collection[DecodedItem], *, is_online: bool) -> list[SentReading]:
        devices = [*dict.fromkeys(item.device for item in items)]
        # `fields` may drop the availability itself. In Sparkplug, a death without items is an outdated one.
        if not devices and self._decoder.sparkplug is None and (device := self._decoder.find_topic_device(topic)):
            devices = [device]
        if is_online:
            self._offline_devices.difference_update(devices)
            return []

        if len(self._offline_devices) >= _OFFLINE_DEVICES_MAX:
            self._offline_devices.clear()
        self._offline_devices.update(devices)
        return [reading for device in devices for reading in self._sent.list_readings(device)]

    def _follow_values(self, items: Collection[DecodedItem], received_us: int, *, retained: bool) -> list[SentReading]:
        """Return the values to end at once. A broker may send a retained value after the retained last will."""
        outdated = []
        for item in items:
            device = item.device
            is_offline = device in self._offline_devices
            if is_offline and not (retained or self._is_cached_state(item)):
                self._offline_devices.discard(device)
                is_offline = False

            for name in self._select_named(*item.readings, *item.texts):
                self._sent.note_values([(device, name, item.readings.get(name), item.time_us, received_us)])
                if is_offline:
                    outdated.append(SentReading(device, name, received_us, received_us, item.time_us))
        return outdated

    def _is_cached_state(self, item: DecodedItem) -> bool:
        """Return True if Zigbee2MQTT repeats the numbers of an offline device without a time, as at each start."""
        mapping = self._decoder.mapping
        if mapping.preset != "zigbee2mqtt" or mapping.kafka or not item.time_received:
            return False
        sent = [reading for reading in self._sent.list_readings(item.device) if reading.name in item.readings]
        return bool(sent) and all(item.readings[reading.name] == reading.number for reading in sent)

    def _find_withdrawn(self, topic: str, payload: bytes, received_us: int) -> list[SentReading]:
        """Return the reading that Venus OS withdraws with a null, or with an empty payload when a device is gone."""
        try:
            value = self._parse(payload)
            if value is not None and not (isinstance(value, dict) and value.get("value", 0) is None):
                return []
            # The mapping's keys decide under which name a number on this topic is stored.
            items = self._decoder.decode_value(topic, {"value": 0.0}, received_us)
        except DecodeError:
            return []  # The mapping skips this topic, or could not have stored a number from it.

        withdrawn = []
        for item in items:
            withdrawn += [reading for reading in self._sent.list_readings(item.device) if reading.name in item.readings]
        return withdrawn


def _make_end(reading: SentReading, received_us: int) -> DecodedItem:
    time_us = received_us
    if reading.received_us <= received_us:
        time_us = max(received_us, reading.time_us + 1)  # The device's clock may be ahead.
    size = READING_BYTES + len(reading.name.encode()) + len(_UNAVAILABLE)
    return DecodedItem(reading.device, time_us, True, {}, (), size, {reading.name: _UNAVAILABLE})
