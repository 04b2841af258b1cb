"""Turn the truth into what reaches the server: the batches of agents, the messages of a sensor, and files."""

import json
from collections import Counter, defaultdict
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from edgewater.protocol import columns, wire
from edgewater.protocol.dead_letter_records import encode_dead_letter
from edgewater.protocol.names import get_gateway, new_epoch
from edgewater.protocol.time_units import datetime_to_us
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.writing.batch_rows import BatchColumns
from tests.support.old_site.project import SETTINGS
from tests.support.old_site.truth import DAY, IMPORTED, ROOM, ZONE, Reading, Truth

ROOM_TOPIC = "rooms/1/state"
GARBLED_PAYLOAD = b'{"temperature": 2'
"""The room's sensor sent this once, five days ago, and it became the site's only dead letter."""


class Message(NamedTuple):
    """A record of the message log."""

    received_at: datetime
    content: bytes


class _Batch(NamedTuple):
    received_at: datetime
    sender: str
    stream: str
    has_children: bool


def list_messages(truth: Truth) -> list[Message]:
    """Return all records in the order of their arrival."""
    (mapping,) = parse_mappings(Path("edgewater.toml"), SETTINGS)
    decoder = MessageDecoder(mapping, 65_536)
    epoch = new_epoch(datetime_to_us(truth.start), 1, 0)
    seqs: Counter[str] = Counter()

    messages = [_make_dead_letter(truth.end - 5 * DAY)]
    for batch, readings in sorted(_group_into_batches(truth).items()):
        if batch.sender == ROOM:
            rows = BatchColumns(mapping, batch.stream)
            for reading in readings:
                payload = format_room_payload(reading.ts, reading.value)
                for item in decoder.decode(ROOM_TOPIC, payload, datetime_to_us(batch.received_at)):
                    rows.add(item, len(readings))
            body, function = rows.encode_body(), mapping.function
        else:
            body, function = _encode_agent_rows(batch, readings), "measure"

        seqs[batch.sender] += 1
        content = wire.encode_batch(
            body,
            device=batch.sender,
            epoch=epoch,
            seq=seqs[batch.sender],
            rows=len(readings),
            stream=batch.stream,
            function=function,
            children=batch.has_children,
        )
        messages.append(Message(batch.received_at, content))
    return sorted(messages, key=lambda message: message.received_at)


def format_room_payload(ts: datetime, temperature: float) -> bytes:
    return json.dumps({"at": ts.isoformat(), "temperature": temperature}).encode()


def write_logger_file(folder: Path, readings: list[Reading]) -> Path:
    """Write one series as a German logger would, with decimal commas."""
    lines = [f"time;{readings[0].name}"]
    lines += [f"{row.ts.astimezone(ZONE).isoformat()};{str(row.value).replace('.', ',')}" for row in readings]
    path = folder / f"{readings[0].device}.csv"
    path.write_text("\n".join(lines) + "\n", "utf-8")
    return path


def _group_into_batches(truth: Truth) -> dict[_Batch, list[Reading]]:
    batches = defaultdict(list)
    for reading in truth.select():
        if reading.device not in IMPORTED:
            stream = "readings_text" if isinstance(reading.value, str) else "readings"
            sender = get_gateway(reading.device) or reading.device
            batches[_Batch(reading.received_at, sender, stream, sender != reading.device)].append(reading)
    for reading in truth.vibration:
        batches[_Batch(reading.received_at, reading.device, "vibration", False)].append(reading)
    return batches


def _encode_agent_rows(batch: _Batch, readings: list[Reading]) -> bytes:
    values = [reading.value for reading in readings]
    body = [columns.timestamp_column("ts", [datetime_to_us(reading.ts) for reading in readings])]
    if batch.has_children:
        body.insert(0, columns.string_column("device", [reading.device.partition("~")[2] for reading in readings]))

    if batch.stream == "vibration":
        return wire.encode_columns([*body, columns.float_column("rms", values)])
    make_column = columns.string_column if batch.stream == "readings_text" else columns.float_column
    names = columns.string_column("name", [reading.name for reading in readings])
    return wire.encode_columns([*body, names, make_column("value", values)])


def _make_dead_letter(received_at: datetime) -> Message:
    reason = "mapping rooms: the payload is not valid JSON"
    letter = encode_dead_letter(GARBLED_PAYLOAD, topic=ROOM_TOPIC, reason=reason, time_us=datetime_to_us(received_at))
    return Message(received_at, letter)
