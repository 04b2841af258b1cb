"""Encode a burst of numbered readings in each program's format."""

import time
from array import array
from collections.abc import Iterator
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

from benchmarks.mqtt_broker import text
from benchmarks.support.publisher import Message
from edgewater.protocol.columns import dictionary_column, float_column, timestamp_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import batch_topic
from edgewater.protocol.wire import encode_batch, encode_columns

START_MS = 1_790_000_000_000
NAMES = ("temperature", "humidity", "pressure", "power", "battery")
Point = tuple[int, range]
"""A time in milliseconds, and the numbers of the readings taken then. Reading n has the value n + 0.5."""


@dataclass(frozen=True, slots=True)
class Case:
    """A burst. Each message has `times` timestamps, with `names` readings at each."""

    kind: str
    devices: int
    messages: int
    times: int = 1
    names: int = 1

    @property
    def batch(self) -> int:
        """The number of readings in a message."""
        return self.times * self.names

    @property
    def readings(self) -> int:
        """The number of readings in the burst."""
        return self.messages * self.batch

    def plan_messages(self) -> Iterator[tuple[int, int, list[Point]]]:
        """Yield each message's device, its number among that device's messages, and its content."""
        for number in range(self.messages):
            turn, device = divmod(number, self.devices)
            firsts = enumerate(range(number * self.batch, (number + 1) * self.batch, self.names), turn * self.times)
            yield device, turn, [(START_MS + tick, range(first, first + self.names)) for tick, first in firsts]


def json_messages(case: Case) -> Iterator[Message]:
    """Encode a burst as JSON: an object for each time, in an array if a message has several."""
    for device, _, points in case.plan_messages():
        items = [
            f'{{"at":{at_ms},' + ",".join(f'"{name}":{n}.5' for name, n in zip(NAMES, numbers, strict=False)) + "}"
            for at_ms, numbers in points
        ]
        yield text(f"plant/device-{device}/state"), (items[0] if len(items) == 1 else f"[{','.join(items)}]").encode()


def line_messages(case: Case) -> Iterator[Message]:
    """Encode a burst in InfluxDB's line protocol, with a line for each time."""
    for device, _, points in case.plan_messages():
        lines = [
            f"r,device=device-{device} "
            + ",".join(f"{name}={n}.5" for name, n in zip(NAMES, numbers, strict=False))
            + f" {at_ms}000000"
            for at_ms, numbers in points
        ]
        yield text(f"plant/device-{device}/state"), "\n".join(lines).encode()


def agent_messages(case: Case) -> Iterator[Message]:
    """Encode a burst as the batches that agents send."""
    epoch = new_epoch(time.time_ns() // 1000, 1, 0)
    for device, turn, points in case.plan_messages():
        columns = [
            timestamp_column("ts", array("q", [at_ms * 1000 for at_ms, numbers in points for _ in numbers])),
            dictionary_column("name", array("B", [*range(case.names)] * case.times), NAMES[: case.names]),
            float_column("value", array("d", [n + 0.5 for _, numbers in points for n in numbers])),
        ]
        name = f"device-{device}"
        body = encode_columns(columns)
        batch = encode_batch(body, device=name, epoch=epoch, seq=turn + 1, rows=case.batch, stream="readings")
        yield text(batch_topic(name)), batch


def has_each_reading_once(values: pa.ChunkedArray, readings: int) -> bool:
    """Return True if `values` are those of the readings 0 to `readings` - 1, in any order."""
    expected = pc.add(pa.array(range(readings), pa.int64()), 0.5)
    return bool(values.combine_chunks().sort().equals(expected))
