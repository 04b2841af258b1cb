"""Property tests for converting wire columns to Arrow, with valid values and with arbitrary bytes."""

import math
import struct
import zlib
from array import array
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from hypothesis import given
from hypothesis import strategies as st

from edgewater.errors import DecodeError
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.columns import (
    Column,
    array_column,
    boolean_column,
    bytes_column,
    float_column,
    integer_column,
    string_column,
    timestamp_column,
)
from edgewater.protocol.dedup import PartitionDedup
from stream_jobs.jobs.arrow_columns import DecodedBatch, build_arrow_table
from stream_jobs.jobs.job import Job
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.fakes.worker_fakes import ALL_MINE, NOW_US, epoch, readings_body, readings_message, records_of

INT64 = st.integers(-(1 << 63), (1 << 63) - 1)
TEXT = st.text(max_size=12)
FLOAT32 = st.floats(width=32)
MAKERS: dict[str, tuple[Any, Any]] = {
    "timestamp": (timestamp_column, INT64),
    "float64": (float_column, st.floats(width=64)),
    "int64": (integer_column, INT64),
    "bool": (boolean_column, st.booleans()),
    "string": (string_column, TEXT),
    "dictionary": (string_column, st.sampled_from(["a", "b", "", "ü"])),
    "bytes": (bytes_column, st.binary(max_size=12)),
    "float32_array": (partial(array_column, typecode="f"), st.builds(array, st.just("f"), st.lists(FLOAT32))),
    "float64_array": (
        partial(array_column, typecode="d"),
        st.builds(array, st.just("d"), st.lists(st.floats())) | st.builds(array, st.just("f"), st.lists(FLOAT32)),
    ),
}


@st.composite
def batches_of_values(draw: st.DrawFn) -> tuple[dict[str, str], list[dict[str, list[Any]]]]:
    """Columns of a stream, and for each of several batches the values of each column."""
    types = draw(st.lists(st.sampled_from(sorted(MAKERS)), min_size=1, max_size=4))
    columns = {f"c{index}": name for index, name in enumerate(types)}
    batches = []
    for _ in range(draw(st.integers(1, 4))):
        rows = draw(st.integers(1, 20))
        batch = {}
        for name, kind in columns.items():
            values = MAKERS[kind][1]
            element = st.one_of(values, st.none()) if draw(st.booleans()) else values
            batch[name] = draw(st.lists(element, min_size=rows, max_size=rows))
        batches.append(batch)
    return columns, batches


def _same(left: Any, right: Any) -> bool:
    if isinstance(right, array):
        return len(left) == len(right) and all(map(_same, left, right, strict=True))
    return left == right or (isinstance(left, float) and math.isnan(left) and math.isnan(right))


@given(batches_of_values())
def test_arrow_conversion_preserves_values_and_order_of_any_columns(
    drawn: tuple[dict[str, str], list[dict[str, list[Any]]]],
) -> None:
    columns, values = drawn
    batches = []
    for seq, batch in enumerate(values, 1):
        body = wire.encode_columns([MAKERS[columns[name]][0](name, batch[name]) for name in columns])
        rows = len(next(iter(batch.values())))
        message = wire.encode_batch(body, device="pi", epoch=epoch(), seq=seq, rows=rows, stream="s")
        header, raw = wire.decode_header(message)
        batches.append(DecodedBatch(header, wire.decode_columns(header, raw), NOW_US))
    table = build_arrow_table(batches, columns)
    table.validate(full=True)
    for name, kind in columns.items():
        found = table[name].cast(pa.int64()) if kind == "timestamp" else table[name]
        wanted = [value for batch in values for value in batch[name]]
        assert all(_same(left, right) for left, right in zip(found.to_pylist(), wanted, strict=True))
    places = [(seq, row) for seq, batch in enumerate(values, 1) for row in range(len(next(iter(batch.values()))))]
    assert list(zip(table["seq"].to_pylist(), table["row"].to_pylist(), strict=True)) == places


@given(
    kind=st.sampled_from(["string", "dictionary"]),
    rows=st.integers(1, 6),
    data=st.binary(max_size=40),
    width=st.sampled_from([0, 1, 2, 4]),
    names=st.lists(TEXT, max_size=3),
    validity=st.one_of(st.none(), st.binary(min_size=1, max_size=1)),
)
def test_arbitrary_text_buffers_give_a_valid_table_or_decode_error(
    *, kind: str, rows: int, data: bytes, width: int, names: list[str], validity: bytes | None
) -> None:
    if width:
        buffers: tuple[bytes, ...] = (data[: rows * width].ljust(rows * width, b"\0"),)
        column = Column("c", "dictionary", rows, validity, buffers, tuple(names), width)
    else:
        offsets = struct.unpack(f"<{rows + 1}i", data[: 4 * rows + 4].ljust(4 * rows + 4, b"\1"))
        small = struct.pack(f"<{rows + 1}i", *(offset % 16 - 2 for offset in offsets))
        column = Column("c", "string", rows, validity, (small, data))
    message = wire.encode_batch(
        wire.encode_columns([integer_column("c", [0] * rows)]), device="pi", epoch=epoch(), seq=1, rows=rows, stream="s"
    )
    batch = DecodedBatch(wire.decode_header(message)[0], [column], NOW_US)
    try:
        table = build_arrow_table([batch, batch], {"c": kind})
    except DecodeError:
        return
    table.validate(full=True)
    assert table.num_rows == 2 * rows
    table["c"].to_pylist()


@given(
    kind=st.sampled_from(["bytes", "float32_array", "float64_array"]),
    offsets=st.lists(st.integers(-1, 5), min_size=2, max_size=5),
    data=st.sampled_from([0, 8, 16, 32]).map(bytes),
    validity=st.one_of(st.none(), st.binary(min_size=1, max_size=1)),
)
def test_arbitrary_offsets_give_the_same_storable_values_in_both_decoders_or_decode_error(
    *, kind: str, offsets: list[int], data: bytes, validity: bytes | None
) -> None:
    rows = len(offsets) - 1
    body = wire.encode_columns([Column("c", kind, rows, validity, (array("i", offsets).tobytes(), data))])
    header, raw = wire.decode_header(wire.encode_batch(body, device="pi", epoch=epoch(), seq=1, rows=rows, stream="s"))
    try:
        table = build_arrow_table([DecodedBatch(header, wire.decode_columns(header, raw), NOW_US)], {"c": kind})
    except DecodeError:
        return
    pq.write_table(table, pa.BufferOutputStream())
    expected = [row["c"] for row in decode_rows(body, rows)]
    assert all(_same(left, right) for left, right in zip(table["c"].to_pylist(), expected, strict=True))


GOOD = readings_message("pi", 2)


@st.composite
def poison(draw: st.DrawFn) -> bytes:
    """Arbitrary bytes; a batch with bytes changed; a right header around an arbitrary or changed body."""
    kind = draw(st.integers(0, 2))
    if kind == 0:
        return draw(st.binary(max_size=200))
    body = draw(st.binary(max_size=100)) if draw(st.booleans()) else readings_body("pi", 2, 3)
    changed = bytearray(body)
    for _ in range(draw(st.integers(0, 4)) if changed else 0):
        changed[draw(st.integers(0, len(changed) - 1))] = draw(st.integers(0, 255))
    message = wire.encode_batch(
        bytes(changed), device="pi", epoch=epoch(), seq=2, rows=draw(st.sampled_from([1, 3, 65_536])), stream="readings"
    )
    if kind == 1:
        return message
    head = bytearray(message[: int.from_bytes(message[2:4], "little") - 4])
    head[draw(st.integers(0, len(head) - 1))] = draw(st.integers(0, 255))
    return bytes(head) + zlib.crc32(head).to_bytes(4, "little") + message[len(head) + 4 :]


@given(st.lists(poison(), max_size=6))
def test_worker_step_writes_or_dead_letters_arbitrary_messages_without_failing(messages: list[bytes]) -> None:
    job = Job("readings")
    job.step(stream="readings", table="readings")(lambda rows: rows)
    records = records_of(0, [readings_message("pi", 1), *messages])
    result = process_micro_batch(job, {0: PartitionDedup(0, ALL_MINE)}, {0: records}, PhaseTimer())
    for table in result.appends.values():
        table.validate(full=True)
    landed = result.appends["readings"]
    assert landed.slice(0, 3)["seq"].to_pylist() == [1, 1, 1]
    payloads = [record.value for record in records]
    for row in result.appends.get("dead_letters", pa.table({"payload": []})).to_pylist():
        assert row["payload"] in payloads
    accounted = result.batches + result.dead_letters + result.appends.get("skipped", pa.table({})).num_rows
    assert accounted >= sum(n for o, n in result.outcomes.items() if o.value in ("accepted", "malformed", "expired"))
