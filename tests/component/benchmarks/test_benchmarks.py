"""Tests for the benchmarks' simulated devices, statistics and correctness checks."""

import math
import os

import pytest

from benchmarks.end_to_end import EXACT, ROWS
from benchmarks.log_beside_kafka import SMALL, WrongRecordsError, check, value_of
from benchmarks.support.measure import Meter, Usage, group_usage, median, percentile, row
from benchmarks.support.simulated_devices import STALL_S, WINDOW, Device
from edgewater.protocol.acknowledgements import decode_hello, encode, make_acknowledgement
from edgewater.protocol.wire import decode_columns, decode_header

NONCE = b"12345678"
EPOCH = 911_234_005_414_707_205


def answer(acknowledged: int, nonce: bytes = NONCE) -> bytes:
    """What a bridge says of the epoch."""
    return encode(make_acknowledgement(nonce, ((EPOCH, acknowledged),), 0))


@pytest.fixture
def device() -> Device:
    """With two batches made and nothing said."""
    made = Device(7, EPOCH)
    made.make(0.0, 1_790_000_000_000_000)
    made.make(1.0, 1_790_000_001_000_000)
    return made


def seqs(messages: list[bytes]) -> list[int]:
    """The seqs of batches."""
    return [decode_header(message)[0].seq_first for message in messages]


def test_simulated_device_sends_after_the_hello_reply_and_trims_only_on_its_own_nonce(device: Device) -> None:
    assert device.to_send() == []
    hello = decode_hello(device.hello(1.0, NONCE))
    assert [(held.epoch, held.first_seq) for held in hello.epochs] == [(EPOCH, 1)]
    device.answer(answer(2, b"another!"), 1.0)
    assert device.to_send() == []
    device.answer(answer(0), 1.0)
    messages = device.to_send()
    assert seqs(messages) == [1, 2]
    header, body = decode_header(messages[1])
    assert (header.device, header.rows) == ("sim-00007", 10)
    assert [column.name for column in decode_columns(header, body)] == ["ts", "name", "value"]
    assert device.to_send() == []
    device.answer(answer(2), 3.0)
    assert device.latencies_s == [3.0, 2.0]
    assert device.drained


def test_stalled_simulated_device_repeats_hello_and_resends_unacknowledged_batches(device: Device) -> None:
    device.hello(1.0, NONCE)
    device.answer(answer(0), 1.0)
    device.to_send()
    device.answer(answer(1), 2.0)
    assert not device.stalled(2.0 + STALL_S)
    assert device.stalled(2.1 + STALL_S)
    assert decode_hello(device.hello(8.0)).epochs[0].first_seq == 2
    assert device.to_send() == []
    device.answer(answer(1), 8.0)
    assert seqs(device.to_send()) == [2]
    assert device.sent_again == 1


def test_simulated_device_respects_its_window_and_rejects_acks_beyond_its_last_batch(device: Device) -> None:
    """Trusting such an acknowledgement would hide data loss."""
    device.hello(1.0, NONCE)
    device.answer(answer(0), 1.0)
    for _ in range(WINDOW):
        device.make(1.0, 1_790_000_000_000_000)
    assert len(device.to_send()) == WINDOW
    with pytest.raises(AssertionError, match="watermark 99"):
        device.answer(answer(99), 2.0)


def test_record_check_reports_missing_duplicate_and_changed_records() -> None:
    records = [value_of(number, SMALL) for number in range(5)]
    check(records, SMALL)
    for wrong in ([*records[:2], *records[3:]], [records[0], *records], [records[0][:-1] + b"x", *records[1:]]):
        with pytest.raises(WrongRecordsError):
            check(wrong, SMALL)


@pytest.mark.parametrize(
    ("change", "rows", "whole", "none_missing"),
    [
        ("", 3 * ROWS, True, True),
        ("DELETE FROM readings WHERE seq = 2 AND row = 5", 3 * ROWS - 1, False, True),
        ("INSERT INTO readings SELECT * FROM readings WHERE seq = 2 AND row = 5", 3 * ROWS + 1, False, True),
        ("UPDATE readings SET row = 6 WHERE seq = 2 AND row = 5", 3 * ROWS, False, True),
        ("DELETE FROM readings WHERE seq = 2", 2 * ROWS, True, False),
    ],
)
def test_lake_check_reports_missing_and_duplicate_rows(change: str, rows: int, whole: bool, none_missing: bool) -> None:
    duckdb = pytest.importorskip("duckdb")
    with duckdb.connect() as connection:
        connection.execute(
            "CREATE TABLE readings AS SELECT 'd' AS device, 1 AS epoch, seq, row FROM range(1, 4) s(seq), "
            f"range({ROWS}) r(row)"
        )
        if change:
            connection.execute(change)
        assert connection.execute(EXACT).fetchall() == [(rows, whole, none_missing)]


def test_statistics_use_nearest_rank_and_print_three_digits_or_a_dash() -> None:
    assert [percentile(range(1, 101), share) for share in (0.5, 0.99, 1)] == [50, 99, 100]
    assert math.isnan(percentile([], 0.5))
    assert median([3.0, None, 1.0, 2.0]) == 2.0
    assert math.isnan(median([None]))
    assert row("a", 1234567, 1234.6, 12.345, 0.0012345, math.nan, 0.0) == (
        "| a | 1,234,567 | 1,235 | 12.3 | 0.00123 | - | 0.00 |"
    )


def test_meter_reports_cpu_and_memory_growth_and_ignores_exited_processes() -> None:
    readings = iter([Usage(5.0, 30.0, 20.0), Usage(7.5, 35.0, 26.0)])
    cost = Meter({"log": 1}, lambda _pid: next(readings)).stop()["log"]
    assert (cost.cpu_s, cost.peak_mb, cost.pss_mb, cost.grown_mb) == (2.5, 35.0, 26.0, 6.0)
    assert group_usage(os.getpid()).pss_mb > 1
    assert group_usage(2**22 + 1) == Usage(0.0, 0.0, 0.0)
