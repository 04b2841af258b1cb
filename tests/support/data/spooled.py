"""Build batches and real on-disk spools for agent tests."""

import itertools
from pathlib import Path

from edge_agent.spool.spool import NewBatch, Spool, SpoolPosition, SpoolSettings
from edgewater.protocol import columns, wire
from edgewater.system.clock import Clock, ManualClock

DEVICE = "pump-7"


_PIECE = 50_000


def body(values: list[float], pad: int = 0) -> bytes:
    """Return the body of a readings batch with these values, padded with `pad` bytes of unused names."""
    names = ("level", *(str(at) + "x" * (min(_PIECE, pad - at)) for at in range(0, pad, _PIECE)))
    return wire.encode_columns(
        [
            columns.timestamp_column("ts", [1_700_000_000_000_000 + index for index in range(len(values))]),
            columns.dictionary_column("name", [0] * len(values), names),
            columns.float_column("value", values),
        ]
    )


def batch(value: float = 0.0, *, rows: int = 1, priority: int = 1, stream: str = "readings", pad: int = 0) -> NewBatch:
    """Return a batch whose values all equal `value`. `pad` makes it that many bytes longer."""
    return NewBatch(stream, rows, body([value] * rows, pad), "tank", bytes(8), priority)


def value_of(message: bytes) -> float:
    """Return the first value in a batch message."""
    header, content = wire.decode_header(message)
    (value,) = (column for column in wire.decode_columns(header, content) if column.name == "value")
    return float(memoryview(value.buffers[0]).cast("d")[0])


def open_spool(
    directory: Path,
    *,
    device: str = DEVICE,
    clock: Clock | None = None,
    settings: SpoolSettings | None = None,
    first_random: int = 1,
) -> Spool:
    """Open a spool with predictable epochs in `directory`."""
    numbers = itertools.count(first_random)
    return Spool(
        directory, device, settings or SpoolSettings(), clock or ManualClock(), random_32=lambda: next(numbers)
    )


def append_batches(spool: Spool, *batches: NewBatch) -> list[SpoolPosition]:
    """Append the batches, assert that all are accepted, and return their positions."""
    positions = []
    for answer in spool.append(batches):
        assert isinstance(answer, SpoolPosition), answer
        positions.append(answer)
    return positions
