"""Splitting batches that exceed a broker's message size limit."""

import random
from array import array
from collections.abc import Sequence
from pathlib import Path

import pytest

from edge_agent.spool.spool import NewBatch, SpooledMessage, SpoolSettings, read_ledger
from edgewater.errors import LimitError
from edgewater.protocol import columns, wire
from edgewater.protocol.batch_splitting import slice_column
from edgewater.protocol.batch_to_rows import decode_column_values, decode_rows
from tests.support.data.spooled import append_batches, batch, open_spool

ROWS = 21
TYPES = [
    columns.timestamp_column("ts", list(range(ROWS))),
    columns.integer_column("count", [None if row % 4 == 1 else row - 3 for row in range(ROWS)]),
    columns.float_column("value", [row / 2 for row in range(ROWS)]),
    columns.boolean_column("open", [None if row % 5 == 2 else row % 3 == 0 for row in range(ROWS)]),
    columns.string_column("text", [None if row % 7 == 3 else f"ü{row}" for row in range(ROWS)]),
    columns.string_column("state", [None if row % 6 == 5 else "on" if row % 9 else "off" for row in range(ROWS)]),
    columns.bytes_column("photo", [None if row % 4 == 2 else bytes([255 - row]) * (row % 5) for row in range(ROWS)]),
    columns.array_column("wave", [None if row % 3 == 1 else array("f", range(row % 4)) for row in range(ROWS)], "f"),
    columns.array_column("spectrum", [array("d", [row / 3] * (row % 6)) for row in range(ROWS)], "d"),
]


@pytest.mark.parametrize("column", TYPES, ids=lambda column: column.name)
def test_sliced_column_has_the_same_values_for_every_type_and_range(column: columns.Column) -> None:
    assert {each.type for each in TYPES} == set(columns.TYPES)
    values = decode_column_values(column)
    for start in range(ROWS):
        for end in range(start + 1, ROWS + 1):
            part = columns.check_column(slice_column(column, start, end))
            assert decode_column_values(part) == values[start:end]


def notes(count: int) -> NewBatch:
    """Return numbered rows with long strings."""
    texts = columns.string_column("text", [f"{at:05}" * 20 for at in range(count)])
    return NewBatch("notes", count, wire.encode_columns([columns.timestamp_column("ts", list(range(count))), texts]))


def rows_in(held: Sequence[SpooledMessage]) -> list[int]:
    """Return the row numbers in the order of the messages."""
    found = []
    for each in held:
        header, coded = wire.decode_header(each.message)
        assert (header.rows, header.seq_first) == (each.rows, each.seq_first)
        if header.stream == "notes":
            found += [row["ts"] for row in decode_rows(wire.batch_body(header, coded), header.rows)]
    return found


def test_spool_accepts_oversized_batch_in_parts_and_rejects_oversized_row(tmp_path: Path) -> None:
    settings = SpoolSettings(compress=False, ledger=True)
    spool = open_spool(tmp_path, settings=settings)
    spool.message_bytes_max = 40_000
    (place,) = append_batches(spool, notes(1000))
    assert place.seq == spool.batches == spool.counts.accepted_batches == len(list(read_ledger(tmp_path))) == 4
    (refused,) = spool.append([batch(pad=50_000)])
    assert isinstance(refused, LimitError)
    spool.close()
    spool = open_spool(tmp_path, settings=settings)
    held = spool.read(place.epoch, 1, 1 << 30, 100)
    assert rows_in(held) == list(range(1000))
    assert max(len(each.message) for each in held) <= 40_000
    spool.close()


def test_splitting_a_spooled_batch_keeps_first_part_in_place_and_appends_the_rest(tmp_path: Path) -> None:
    settings = SpoolSettings(compress=False, ledger=True)
    spool = open_spool(tmp_path, settings=settings)
    append_batches(spool, notes(1000), batch(7.0))
    (epoch,) = spool.list_sessions()
    assert not spool.rewriter.split_batch(epoch, 2, 100, spool.on_value_dropped), "a single row"
    assert spool.rewriter.split_batch(epoch, 1, 40_000, spool.on_value_dropped)
    assert spool.batches == epoch.last_seq == 5
    spool.close()
    spool = open_spool(tmp_path, settings=settings)
    held = spool.read(epoch.epoch, 1, 1 << 30, 100)
    assert rows_in(held) == list(range(1000))
    assert [each.rows for each in held] == [250, 1, 250, 250, 250]
    spool.close()


@pytest.mark.parametrize("is_limit_known", [True, False])
def test_row_over_the_brokers_limit_loses_only_its_largest_value(tmp_path: Path, is_limit_known: bool) -> None:
    photos = [random.Random(1).randbytes(size) for size in (100, 50_000, 30_000)]
    waves = [array("f", [row] * 100) for row in range(3)]
    body = wire.encode_columns(
        [
            columns.timestamp_column("ts", [0, 1, 2]),
            columns.array_column("wave", waves, "f"),
            columns.bytes_column("photo", photos),
        ]
    )
    dropped: list[tuple[str, str, int]] = []
    spool = open_spool(tmp_path)
    spool.on_value_dropped = lambda *report: dropped.append(report)
    spool.message_bytes_max = 40_000 if is_limit_known else None
    (place,) = append_batches(spool, NewBatch("events", 3, body))
    if not is_limit_known:
        assert spool.rewriter.split_batch(spool.list_sessions()[0], 1, 40_000, spool.on_value_dropped)
    messages = [wire.decode_header(held.message) for held in spool.read(place.epoch, 1, 1 << 30, 100)]
    spool.close()
    assert [row for header, coded in messages for row in decode_rows(wire.batch_body(header, coded), header.rows)] == [
        {"ts": 0, "wave": waves[0], "photo": photos[0]},
        {"ts": 1, "wave": waves[1], "photo": None},
        {"ts": 2, "wave": waves[2], "photo": photos[2]},
    ]
    assert dropped == [("events", "photo", 40_000)]
