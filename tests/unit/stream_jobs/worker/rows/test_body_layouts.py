"""Batches that are decoded by a known layout must give exactly what decoding each on its own gives."""

import random
import struct
from collections import Counter
from typing import Any
from unittest import mock

import msgspec
import pytest

from edgewater.protocol import wire
from edgewater.protocol.columns import Column, build_column, dictionary_column
from edgewater.protocol.dedup import Outcome, PartitionDedup
from stream_jobs.jobs import arrow_columns
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.worker.rows import body_layouts, decoding
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.fakes.worker_fakes import ALL_MINE, NOW_US, epoch, readings_message, records_of

NAMES = [("cpu", "ram"), ("ram", "cpu"), ("cpu", "fan"), ("temperature",)]


def random_columns(rng: random.Random, rows: int, stream: str) -> list[Column]:
    """Return columns of one of a few layouts. Zeros are common, because their bytes also occur outside the values."""

    def column(name: str, type_name: str, *values: Any) -> Column:
        return build_column(name, type_name, [None if rng.random() < 0.02 else rng.choice(values) for _ in range(rows)])

    ts = column("ts", "timestamp", 0, NOW_US + rng.randrange(10**9))
    if stream == "doors":
        return [ts, column("open", "bool", True, False), column("n", "int64", 0, -1), column("by", "string", "a", "é")]
    names = rng.choice(NAMES)
    value = column("value", "float64", 0.0, rng.random(), float("nan"))
    return [ts, dictionary_column("name", [row % len(names) for row in range(rows)], names), value]


def random_message(rng: random.Random, device: str, seq: int) -> bytes:
    """Return a batch whose checksums are right, and whose body usually is."""
    rows, stream = rng.choice([1, 1, 2, 40]), rng.choice(["readings", "readings", "readings", "other", "doors"])
    columns = random_columns(rng, rows, stream)
    has_devices = rng.random() < 0.1
    if has_devices:
        columns.append(build_column("device", "string", [rng.choice("xy")] * rows))
    if rng.random() < 0.1:
        columns.append(build_column("unset_clock", "string", [rng.choice(["abcdefgh/1", "abcdefgh/2"])] * rows))
    if rng.random() < 0.15:
        columns.reverse()
    body = bytearray(wire.encode_columns(columns))
    if rng.random() < 0.15:
        body[rng.randrange(len(body))] ^= 1 << rng.randrange(8)
    if rng.random() < 0.05:
        body[:1] = b"\xdc" + struct.pack(">H", len(columns))  # The same array with a longer prefix.
    return wire.encode_batch(
        bytes(body),
        device=device,
        epoch=epoch(),
        seq=seq,
        rows=rows + (rng.random() < 0.03),
        stream=rng.choice(["readings_text", "skipped"]) if rng.random() < 0.03 else stream,
        function=rng.choice(["", "f", "g"]),
        trace=rng.choice([b"", rng.randbytes(24)]),
        shared=has_devices != (rng.random() < 0.08),
    )


def random_traffic(rng: random.Random, count: int) -> list[bytes]:
    """Return the messages of several devices, some of them damaged on the way, repeated or too early."""
    messages: list[bytes] = []
    seqs: Counter[str] = Counter()
    while len(messages) < count:
        device = f"d{rng.randrange(8)}"
        seqs[device] += 1
        message = random_message(rng, device, seqs[device])
        chance = rng.random()
        if chance < 0.04:
            at = rng.randrange(len(message))
            messages.append(message[:at] + bytes([message[at] ^ 1]) + message[at + 1 :])
        elif chance < 0.06:
            messages.append(rng.choice([message[:-1], message + b"\0"]))
        elif chance < 0.09:
            messages.append(random_message(rng, device, seqs[device] + 1))
        elif chance < 0.12 and messages:
            messages.append(rng.choice(messages))
        messages.append(message)
    return messages


def process(messages: list[bytes]) -> tuple[dict[str, Any], int]:
    """Return everything that the messages lead to, and the number of bodies that were decoded in full."""
    dedup = PartitionDedup(0, ALL_MINE)
    with mock.patch.object(decoding, "decode_body", wraps=wire.decode_body) as decode_body:
        result = process_micro_batch(default_job, {0: dedup}, {0: records_of(0, messages)}, PhaseTimer())
    outcome: dict[str, Any] = {"state": dedup.to_bytes(), "outcomes": result.outcomes}
    outcome["counts"] = result.rows, result.batches, result.dead_letters
    for name, table in result.appends.items():
        for field, column in zip(table.schema, table.columns, strict=True):
            values = column.cast("int64") if str(field.type).startswith("timestamp") else column
            outcome[f"{name}.{field.name}"] = field.type, msgspec.msgpack.encode(values.to_pylist())  # NaN equals NaN.
    return outcome, decode_body.call_count


@pytest.mark.parametrize("part", [0, *(pytest.param(part, marks=pytest.mark.extended) for part in range(1, 10))])
def test_known_layouts_give_the_same_tables_and_dead_letters_as_full_decoding(
    part: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    messages = random_traffic(random.Random(seed + part), 1000)
    with_layouts, decoded = process(messages)
    monkeypatch.setattr(body_layouts, "LAYOUTS_MAX", 0)
    monkeypatch.setattr(arrow_columns, "_SMALL_BATCH_ROWS", 0)
    without_layouts, all_decoded = process(messages)
    assert with_layouts == without_layouts
    assert decoded < all_decoded - 100
    assert set(with_layouts["outcomes"]) == {Outcome.ACCEPTED, Outcome.DUPLICATE, Outcome.GAP, Outcome.MALFORMED}
    assert {"readings.value", "other.value", "doors.open", "dead_letters.reason"} <= set(with_layouts)


def test_each_layout_is_decoded_in_full_only_once() -> None:
    messages = [readings_message(f"d{rows}-{n}", 1, rows=rows) for n in range(20) for rows in (1, 5, 60)]
    outcome, decoded = process(messages)
    assert (outcome["counts"], decoded) == ((20 * 66, 60, 0), 3)


def test_layouts_beyond_the_limit_and_large_bodies_are_decoded_in_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(body_layouts, "LAYOUTS_MAX", 1)
    messages = [readings_message(f"d{rows}-{n}", 1, rows=rows) for n in range(4) for rows in (200, 1, 2)]
    outcome, decoded = process(messages)
    assert (outcome["counts"], decoded) == ((4 * 203, 12, 0), 4 + 1 + 4)


def test_values_are_located_only_in_a_body_with_the_shortest_array_prefixes() -> None:
    columns = [build_column("a", "int64", [0]), build_column("b", "bool", [False]), build_column("c", "float64", [0.0])]
    body = wire.encode_columns(columns)
    spans = wire.locate_fixed_width_values(body)
    assert spans is not None
    changed = bytearray(body)
    changed[slice(*spans["a"])], changed[slice(*spans["c"])] = b"aaaaaaaa", b"cccccccc"
    assert [column.buffers[0] for column in wire.decode_body(bytes(changed), 1)] == [b"aaaaaaaa", b"\0", b"cccccccc"]
    longer = b"\xdc\0\3" + body[1:]
    assert wire.decode_body(longer, 1) == columns
    assert wire.locate_fixed_width_values(longer) is None
