"""Compare the readings of a line with those of the lines that it overwrites, and list the values that it supersedes.

Decoded readings are compared instead of fields, because a mapping may take a device or a name from a field.

Limits: without a run directory, or while its list fails, superseded values keep their rows.
"""

from collections.abc import Container, Iterable, Iterator
from pathlib import Path

import msgspec

from edgewater.errors import RetryError
from stream_jobs.ingest.mappings.decoding.decoded_items import DecodedItem
from stream_jobs.ingest.mappings.decoding.line_decoder import DecodedLines
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.source import SourceContext
from stream_jobs.ingest.mappings.superseded_list import ENTRIES_MAX, SupersededList, Supersession, ValueKey, digest_text

from .last_writes import NumberedLine
from .writes import Write

_ALERT_INTERVAL_S = 3600.0

_Reading = tuple[str, str]
"""A device and a name."""
_Value = tuple[float | None, str | None]
"""A reading's rows in `readings` and `readings_text`. A text such as `980 ppm` has both."""


class Rewrites:
    """The changed points of all HTTP mappings of a service."""

    def __init__(self, context: SourceContext) -> None:
        self._context = context
        self._list = SupersededList(Path(context.settings.run_dir)) if context.settings.run_dir else None
        self._unsaved: list[Supersession] = []
        self._alert_at_s = 0.0

    def decode_changes(
        self,
        handler: MappingMessageHandler,
        write: Write,
        lines: list[NumberedLine],
        overwritten: dict[int, list[bytes]],
    ) -> DecodedLines:
        """Decode the lines, without the readings that the `overwritten` lines have stored already."""

        def decode(numbered_lines: Iterable[NumberedLine]) -> DecodedLines:
            return handler.decoder.lines.decode_lines(write.topic, numbered_lines, write.received_us, write.precision)

        function = handler.mapping.function
        other_lines = []
        changes = DecodedLines([], [], [])
        for number, line in lines:
            decoded = decode([(number, line)]) if number in overwritten else None
            if decoded is None or decoded.rejected:  # Rejected lines share their dead letters.
                other_lines.append((number, line))
                continue

            stored = _index_values(decode(enumerate(overwritten[number])).items)
            values = _index_values(decoded.items)
            changed = {reading: value for reading, value in values.items() if stored.get(reading) != value}
            for reading in changed.keys() & stored.keys():
                for pair in _pair_rows(stored[reading], changed[reading]):
                    self._unsaved.append(Supersession(function, *reading, decoded.items[0].time_us, *pair))

            is_all_changed = len(changed) == len(values)
            changes.items.extend(decoded.items if is_all_changed else _select_readings(decoded.items, changed))
            changes.incomplete.extend(decoded.incomplete)
            handler.note_repeated(decoded.items)

        # A field's first value precedes its changes, so this keeps the order of its values.
        others = decode(other_lines)
        return DecodedLines(others.items + changes.items, others.rejected, others.incomplete + changes.incomplete)

    def save(self) -> None:
        """Sync the list. Call this at each flush, so that it precedes the answers."""
        entries, self._unsaved = self._unsaved, []
        if not entries or self._list is None:
            return

        try:
            if self._list.add(entries):
                self._alert(
                    f"over {ENTRIES_MAX:,} changed InfluxDB points wait for maintenance, so some keep their earlier "
                    f"values too; check that a worker runs with the run directory {self._list.path.parent}"
                )
        except RetryError as error:
            self._alert(str(error))

    def _alert(self, text: str) -> None:
        now_s = self._context.clock.monotonic_s()
        if now_s >= self._alert_at_s:
            self._alert_at_s = now_s + _ALERT_INTERVAL_S
            self._context.alert(text)

    def close(self) -> None:
        if self._list is not None:
            self._list.close()


def _index_values(items: Iterable[DecodedItem]) -> dict[_Reading, _Value]:
    """Return the last value of each reading."""
    values = {}
    for item in items:
        for name in (*item.readings, *item.texts):
            values[item.device, name] = (item.readings.get(name), item.texts.get(name))
    return values


def _select_readings(items: Iterable[DecodedItem], selected: Container[_Reading]) -> Iterator[DecodedItem]:
    for item in items:
        numbers = {name: number for name, number in item.readings.items() if (item.device, name) in selected}
        texts = {name: text for name, text in item.texts.items() if (item.device, name) in selected}
        if numbers or texts:
            yield msgspec.structs.replace(item, readings=numbers, texts=texts)


def _pair_rows(old: _Value, new: _Value) -> Iterator[tuple[ValueKey, ValueKey]]:
    """Yield each row of the old value with its successor: the new row of its own table, or else of the other one."""
    (old_number, old_text), (number, text) = old, new
    successors: list[ValueKey] = [] if number is None else [number]
    if text is not None:
        successors.append(digest_text(text))

    if old_number is not None:
        yield old_number, successors[0]
    if old_text is not None:
        yield digest_text(old_text), successors[-1]
