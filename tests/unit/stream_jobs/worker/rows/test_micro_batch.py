"""Tests for processing one micro-batch: valid rows, duplicates, gaps and undecodable records."""

import pickle
import random
import zlib
from array import array
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from edgewater.limits import EPOCH_FORGET_AFTER_S
from edgewater.protocol import wire
from edgewater.protocol.columns import Column, dictionary_column, float_column, integer_column, timestamp_column
from edgewater.protocol.dead_letter_records import PAYLOAD_BYTES_MAX, encode_dead_letter
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.wire import GapReason, SkippedBatch
from lake.tables.aggregate import add_minutes
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.rows.micro_batch import MicroBatchResult, PhaseTimer, process_micro_batch
from tests.support.fakes.worker_fakes import (
    ALL_MINE,
    NOW_US,
    epoch,
    expected_rows,
    readings_body,
    readings_message,
    records_of,
)


def process(
    records: list[ConsumedRecord], dedup: PartitionDedup | None = None, job: Job | None = None
) -> MicroBatchResult:
    """Process records of partition 0 as one micro-batch of the default job."""
    return process_micro_batch(
        job or default_job, {0: dedup or PartitionDedup(0, ALL_MINE)}, {0: records}, PhaseTimer()
    )


def written(result: MicroBatchResult) -> list[tuple[Any, ...]]:
    """Return the identities and values of the rows in `readings`."""
    table = result.appends.get("readings")
    rows = [] if table is None else table.to_pylist()
    return sorted((r["device"], r["epoch"], r["seq"], r["row"], r["value"]) for r in rows)


def letters(result: MicroBatchResult) -> list[dict[str, Any]]:
    """Return the rows of `dead_letters`."""
    table = result.appends.get("dead_letters")
    found: list[dict[str, Any]] = [] if table is None else table.to_pylist()
    return found


def damaged(message: bytes, at: int) -> bytes:
    """Return `message` with one bit flipped."""
    return message[:at] + bytes([message[at] ^ 1]) + message[at + 1 :]


def with_header(message: bytes, **positions: int) -> bytes:
    """Return `message` with some header bytes replaced and the header's checksum corrected."""
    size = int.from_bytes(message[2:4], "little")
    head = bytearray(message[: size - 4])
    for position, value in positions.items():
        head[int(position.removeprefix("at_"))] = value
    return bytes(head) + zlib.crc32(head).to_bytes(4, "little") + message[size:]


def _message(stream: str, seq: int, columns: list[Column]) -> bytes:
    body = wire.encode_columns(columns)
    return wire.encode_batch(body, device="pi", epoch=epoch(), seq=seq, rows=columns[0].rows, stream=stream)


def test_rows_from_an_unset_clock_keep_their_mark_and_are_not_aggregated() -> None:

    def levels(seq: int, *marks: Column) -> bytes:
        return _message("levels", seq, [timestamp_column("ts", [1, 2]), float_column("level", [0.5, 1.5]), *marks])

    mark = dictionary_column("unset_clock", [None, 0], ("b0/1",))
    plain = [
        timestamp_column("ts", [3, 4]),
        dictionary_column("name", [0, 0], ("a",)),
        float_column("value", [1.0, 2.0]),
    ]
    messages = [levels(1), levels(2, mark), levels(3, integer_column("unset_clock", [1, 2]))]
    messages += [_message("readings", 4, [*plain, mark]), _message("readings", 5, plain)]
    result = process(records_of(0, messages))
    for table, seqs in (("levels", (1, 2)), ("readings", (5, 4))):
        found = [(r["seq"], r["row"], r["unset_clock"]) for r in result.appends[table].to_pylist()]
        known, marked = seqs
        assert sorted(found, key=str) == sorted(
            [(known, 0, None), (known, 1, None), (marked, 0, None), (marked, 1, "b0/1")], key=str
        )
    assert [r["count"] for r in add_minutes(result.appends)["readings_1m"].to_pylist()] == [3]
    assert ["unset_clock has type int64" in letter["reason"] for letter in letters(result)] == [True]
    assert all(len(ts) == len(received) for ts, received in result.samples)


def test_duplicated_and_reordered_batches_are_written_once() -> None:
    batches = [(f"dev-{n}", seq, 2 + n) for n in range(4) for seq in range(1, 6)]
    messages = [readings_message(device, seq, rows=rows) for device, seq, rows in batches]
    sent = messages * 3
    random.Random(7).shuffle(sent)
    sent += [message for _, message in sorted(zip(batches, messages, strict=True))]
    result = process(records_of(0, sent))
    assert written(result) == expected_rows(batches)
    assert result.rows == len(expected_rows(batches))
    assert result.outcomes[Outcome.ACCEPTED] == len(batches)
    assert "dead_letters" not in result.appends


def test_rows_and_state_do_not_depend_on_micro_batch_boundaries() -> None:
    messages = [readings_message(f"dev-{n % 3}", n // 3 + 1) for n in range(12)]
    records = records_of(0, [*messages[:8], *messages[2:]])
    whole_dedup = PartitionDedup(0, ALL_MINE)
    whole = written(process(records, whole_dedup))
    for cut in range(len(records)):
        dedup = PartitionDedup(0, ALL_MINE)
        parts = written(process(records[:cut], dedup)) + written(process(records[cut:], dedup))
        assert sorted(parts) == whole
        assert dedup.to_bytes() == whole_dedup.to_bytes()


def test_rows_of_the_default_job_are_aggregated_per_device_name_and_minute() -> None:
    body = wire.encode_columns(
        [
            timestamp_column("ts", [NOW_US, NOW_US + 1, NOW_US + 120_000_000]),
            dictionary_column("name", array("B", [0, 0, 0]), ("t",)),
            float_column("value", [1.0, 3.0, 10.0]),
        ]
    )
    message = wire.encode_batch(body, device="pi", epoch=epoch(), seq=1, rows=3, stream="readings")
    rows = add_minutes(process(records_of(0, [message])).appends)["readings_1m"].to_pylist()
    assert sorted((r["device"], r["name"], r["count"], r["sum"], r["min"], r["max"]) for r in rows) == [
        ("pi", "t", 1, 10.0, 10.0, 10.0),
        ("pi", "t", 2, 4.0, 1.0, 3.0),
    ]


def test_undecodable_records_become_dead_letters_and_the_rest_is_written() -> None:
    good = readings_message("pi", 1)
    no_columns = wire.encode_columns([integer_column("value", [1])])
    wrong_type = [timestamp_column("ts", [1]), float_column("name", [1.0]), float_column("value", [1.0])]
    pointing = readings_body("pi", 7, 3).replace(bytes([0, 1, 2]), bytes([0, 1, 99]))
    poison = [
        (damaged(good, 20), "checksum", None),
        (damaged(readings_message("pi", 2), -3), "body", 2),
        (with_header(readings_message("pi", 3), at_5=9), "version 9", 3),
        (with_header(readings_message("pi", 4), at_6=7), "coding 7", 4),
        (wire.encode_batch(no_columns, device="pi", epoch=epoch(), seq=5, rows=1, stream="readings"), "are not the", 5),
        (
            wire.encode_batch(
                wire.encode_columns(wrong_type), device="pi", epoch=epoch(), seq=6, rows=1, stream="readings"
            ),
            "'name' has type float64",
            6,
        ),
        (wire.encode_batch(pointing, device="pi", epoch=epoch(), seq=7, rows=3, stream="readings"), "'name'", 7),
        (readings_message("pi", 8, stream="readings_1M"), "would go to table readings_1m", 8),
        (b"", "0 bytes", None),
    ]
    messages = [good, *(message for message, _, _ in poison), readings_message("pi", 9)]
    result = process(records_of(0, messages, first_offset=100), dedup := PartitionDedup(0, ALL_MINE))
    assert written(result) == expected_rows([("pi", 1, 3), ("pi", 9, 3)])
    assert dedup.acknowledged("pi", epoch()) == 9
    found = {letter["offset"]: letter for letter in letters(result)}
    assert len(found) == len(poison) == result.dead_letters
    for offset, (message, reason, seq) in enumerate(poison, 101):
        assert found[offset]["payload"] == message
        assert reason in found[offset]["reason"]
        assert (found[offset]["topic"], found[offset]["partition"]) == ("edgewater.batches", 0)
        assert found[offset]["device"] == (None if seq is None else "pi")
        assert found[offset]["received_at"].timestamp() == NOW_US // 1_000_000 + offset


def test_bridge_dead_letter_says_if_its_payload_was_truncated() -> None:
    kept = [b"x", bytes(PAYLOAD_BYTES_MAX + 1)]
    found = letters(
        process(records_of(0, [encode_dead_letter(each, topic="t", reason="odd", time_us=1) for each in kept]))
    )
    assert [letter["reason"] for letter in sorted(found, key=lambda letter: letter["offset"])] == [
        "odd",
        f"odd (the first {PAYLOAD_BYTES_MAX} of its {PAYLOAD_BYTES_MAX + 1} bytes are kept)",
    ]


class _Armed:
    """An object that creates a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[Any, ...]:
        return Path.touch, (self.path,)


def test_pickled_message_becomes_a_dead_letter_and_is_not_executed(tmp_path: Path) -> None:
    armed = pickle.dumps(_Armed(tmp_path / "touched"))
    in_body = wire.encode_batch(armed, device="pi", epoch=epoch(), seq=1, rows=1, stream="readings")
    result = process(records_of(0, [armed, in_body]))
    assert [letter["payload"] for letter in letters(result)] == [armed, in_body]
    assert not (tmp_path / "touched").exists()
    pickle.loads(armed)  # noqa: S301 - shows that the bytes would have done it
    assert (tmp_path / "touched").exists()


def test_gap_record_counts_only_newly_covered_seqs() -> None:
    skip = wire.encode_skip(
        device="pi",
        epoch=epoch(),
        seq_first=1,
        seq_last=4,
        reason=GapReason.DROPPED,
        skipped=[
            SkippedBatch(1, "readings", 10),
            SkippedBatch(2, "events", 5),
            SkippedBatch(3, "readings", 7),
            SkippedBatch(4, "events", 1),
        ],
    )
    unknown = wire.encode_skip(device="pi", epoch=epoch(), seq_first=5, seq_last=9, reason=GapReason.LOST)
    result = process(records_of(0, [readings_message("pi", 1), skip, skip, unknown]))
    rows = result.appends["skipped"].to_pylist()
    assert [(r["stream"], r["rows"], r["seq_first"], r["seq_last"], r["reason"]) for r in rows] == [
        ("events", 6, 2, 4, "dropped"),
        ("readings", 7, 3, 3, "dropped"),
        (None, None, 5, 9, "lost"),
    ]
    assert result.skipped_rows == 13


def test_damaged_gap_record_still_covers_its_seqs() -> None:
    skip = wire.encode_skip(
        device="pi",
        epoch=epoch(),
        seq_first=1,
        seq_last=1,
        reason=GapReason.DAMAGED,
        skipped=[SkippedBatch(1, "readings", 10)],
    )
    result = process(records_of(0, [damaged(skip, -1), readings_message("pi", 2)]))
    assert [(r["stream"], r["rows"]) for r in result.appends["skipped"].to_pylist()] == [(None, None)]
    assert len(letters(result)) == 1
    assert written(result) == expected_rows([("pi", 2, 3)])


def test_records_of_a_forgotten_epoch_become_dead_letters() -> None:
    messages = [
        readings_message("pi", 1),
        wire.encode_close(device="pi", epoch=epoch(), seq_last=1),
        readings_message("pi", 2),
    ]  # fmt: gap
    records = records_of(0, messages)
    late = replace(records[2], append_time_ms=records[1].append_time_ms + EPOCH_FORGET_AFTER_S * 1000)
    result = process([*records[:2], late])
    assert written(result) == expected_rows([("pi", 1, 3)])
    assert "closed and forgotten" in letters(result)[0]["reason"]


def test_failing_step_does_not_affect_other_steps() -> None:
    job = Job("readings")
    job.step(stream="readings", table="readings")(lambda rows: rows)

    @job.step(stream="readings", table="alerts")
    def alerts(rows: Any) -> Any:
        if 2 in rows["seq"].to_pylist():
            raise ZeroDivisionError("two")
        return rows

    result = process(records_of(0, [readings_message("pi", seq) for seq in (1, 2, 3)]), job=job)
    assert written(result) == expected_rows([("pi", seq, 3) for seq in (1, 2, 3)])
    assert sorted(set(result.appends["alerts"]["seq"].to_pylist())) == [1, 3]
    (letter,) = letters(result)
    assert (letter["offset"], letter.get("seq", 2)) == (1, 2)
    assert "ZeroDivisionError: two" in letter["reason"]
    assert (result.rows, result.batches) == (9, 3)


def test_rows_that_every_step_rejects_are_not_counted() -> None:
    job = Job("readings")

    @job.step(stream="readings", table="readings")
    def land(rows: Any) -> Any:
        if 2 in rows["seq"].to_pylist():
            raise ZeroDivisionError("two")
        return rows

    result = process(records_of(0, [readings_message("pi", seq) for seq in (1, 2, 3)]), job=job)
    assert (result.rows, result.batches, result.dead_letters) == (6, 2, 1)


def test_batch_that_arrow_rejects_is_isolated_from_valid_ones() -> None:
    bad = Column("name", "dictionary", 3, None, (bytes([0, 1, 3]),), ("cpu", "memory", "disk"), 1)
    columns = [timestamp_column("ts", [1, 2, 3]), bad, float_column("value", [1.0, 2.0, 3.0])]
    message = wire.encode_batch(
        wire.encode_columns(columns), device="pi", epoch=epoch(), seq=5, rows=3, stream="readings"
    )
    messages = [message if seq == 5 else readings_message("pi", seq) for seq in range(1, 12)]
    result = process(records_of(0, messages))
    assert written(result) == expected_rows([("pi", seq, 3) for seq in range(1, 12) if seq != 5])
    assert [letter["offset"] for letter in letters(result)] == [4]


@pytest.mark.parametrize("rows", [1, 1000])
def test_every_phase_is_timed(rows: int) -> None:
    phases = PhaseTimer()
    records = records_of(0, [readings_message("pi", 1, rows=rows)])
    process_micro_batch(default_job, {0: PartitionDedup(0, ALL_MINE)}, {0: records}, phases)
    assert set(phases.cpu_s) == set(phases.elapsed_s) == {"fold", "decode", "arrow", "steps"}


def test_imported_rows_are_not_sampled_for_latency() -> None:
    old = readings_message("archive", 1, function="import")
    result = process(records_of(0, [old, readings_message("archive", 2, function="replay")]))
    assert sum(len(ts) for ts, _ in result.samples) == 0
    result = process(records_of(0, [old, readings_message("pi", 1, function="boiler"), readings_message("pi", 2)]))
    assert sum(len(ts) for ts, _ in result.samples) == 6
