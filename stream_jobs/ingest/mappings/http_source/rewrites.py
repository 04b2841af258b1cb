"""Compare the readings of a line with those of the lines that it overwrites. No I/O.

Decoded readings are compared instead of fields, because a mapping may take a device or a name from a field.
"""

from collections.abc import Iterable

import msgspec

from stream_jobs.ingest.mappings.decoding.decoded_items import DecodedItem
from stream_jobs.ingest.mappings.decoding.line_decoder import DecodedLines
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler

from .last_writes import NumberedLine
from .writes import Write


def decode_changes(
    handler: MappingMessageHandler, write: Write, lines: list[NumberedLine], overwritten: dict[int, list[bytes]]
) -> DecodedLines:
    """Decode the lines, without the readings that the `overwritten` lines have stored already."""

    def decode(numbered_lines: Iterable[NumberedLine]) -> DecodedLines:
        return handler.decoder.lines.decode_lines(write.topic, numbered_lines, write.received_us, write.precision)

    other_lines = []
    changes = DecodedLines([], [], [])
    for number, line in lines:
        decoded = decode([(number, line)]) if number in overwritten else None
        if decoded is None or decoded.rejected:  # Rejected lines share their dead letters.
            other_lines.append((number, line))
            continue

        earlier = decode(enumerate(overwritten[number])).items
        changes.items.extend(_drop_unchanged(decoded.items, earlier))
        changes.incomplete.extend(decoded.incomplete)
        handler.note_repeated(decoded.items)

    # A field's first value precedes its changes, so this keeps the order of its values.
    others = decode(other_lines)
    return DecodedLines(others.items + changes.items, others.rejected, others.incomplete + changes.incomplete)


def _drop_unchanged(items: Iterable[DecodedItem], earlier: Iterable[DecodedItem]) -> list[DecodedItem]:
    """Return the items of a line without the readings that `earlier` has stored. Those are ordered oldest first."""
    numbers: dict[tuple[str, str], float | None] = {}
    texts: dict[tuple[str, str], str | None] = {}
    for item in earlier:
        for name in (*item.readings, *item.texts):
            numbers[item.device, name] = item.readings.get(name)
            texts[item.device, name] = item.texts.get(name)

    changed = []
    for item in items:
        new_numbers = {
            name: value for name, value in item.readings.items() if numbers.get((item.device, name)) != value
        }
        new_texts = {name: value for name, value in item.texts.items() if texts.get((item.device, name)) != value}
        if new_numbers or new_texts:
            changed.append(msgspec.structs.replace(item, readings=new_numbers, texts=new_texts))
    return changed
