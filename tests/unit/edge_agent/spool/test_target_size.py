"""New batches are split to the target size where that is possible and cheap, and never rejected for it."""

import random
from contextlib import closing
from pathlib import Path

from edge_agent.spool.spool import NewBatch, SpooledMessage, SpoolSettings
from edgewater.protocol import columns, wire
from tests.support.data.spooled import append_batches, body, open_spool

TARGET = 16_384


def append(folder: Path, batch: NewBatch) -> list[SpooledMessage]:
    with closing(open_spool(folder, settings=SpoolSettings(compress=False))) as spool:
        spool.message_bytes_target = TARGET
        (position,) = append_batches(spool, batch)
        return spool.read(position.epoch, 1, 1 << 30, 1000)


def test_parts_of_a_batch_and_its_follower_have_all_values_in_order(tmp_path: Path) -> None:
    values = [random.random() for _ in range(10_001)]
    follower = NewBatch("readings", 3001, body(values[7000:]))
    stored: list[float] = []
    for part in append(tmp_path, NewBatch("readings", 7000, body(values[:7000]), followers=(follower,))):
        assert TARGET / 2 < len(part.message) <= TARGET
        stored += memoryview(wire.decode_columns(*wire.decode_header(part.message))[2].buffers[0]).cast("d")
    assert stored == values


def test_row_above_the_target_travels_alone(tmp_path: Path) -> None:
    texts = ["short"] * 50 + ["x" * 60_000] + ["short"] * 50
    parts = append(tmp_path, NewBatch("notes", 101, wire.encode_columns([columns.string_column("text", texts)])))
    assert sum(part.rows for part in parts) == 101
    assert [part.rows for part in parts if len(part.message) > TARGET] == [1]


def test_batch_stays_whole_if_every_part_would_repeat_a_long_text(tmp_path: Path) -> None:
    column = columns.string_column("text", ["x" * 60_000] * 20)
    (part,) = append(tmp_path, NewBatch("notes", 20, wire.encode_columns([column])))
    assert part.rows == 20


def test_undecodable_batch_is_accepted_whole(tmp_path: Path) -> None:
    (part,) = append(tmp_path, NewBatch("notes", 20, bytes(50_000)))
    assert part.rows == 20
