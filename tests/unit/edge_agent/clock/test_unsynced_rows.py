"""Detecting an unset clock, and flagging and correcting its rows."""

from array import array
from pathlib import Path
from typing import Any

import pytest

from edge_agent.clock.unsynced_rows import ClockRange, correct_rows, flag_rows, format_clock_flag
from edgewater.protocol import columns, wire
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.wall_clock.sync_check import EARLIEST_US, ClockEvidence, is_clock_set, is_set_only_since_boot
from edgewater.system.wall_clock.system_clock import LinuxClocks

NOW_US = EARLIEST_US + 86_400_000_000
YEAR_1970_US = 60_000_000


@pytest.mark.parametrize(
    ("evidence", "now_us", "known"),
    [
        (ClockEvidence(), NOW_US, True),  # a container, a closed site: nobody says anything
        (ClockEvidence(), YEAR_1970_US, False),
        (ClockEvidence(service=True), NOW_US, False),  # a Raspberry Pi that goes on with the time of its last shutdown
        (ClockEvidence(service=True, synchronised=True), NOW_US, True),
        (ClockEvidence(service=True, synchronised=True), YEAR_1970_US, False),
        (ClockEvidence(service=True, battery_us=NOW_US), NOW_US, True),
        (
            ClockEvidence(service=True, battery_us=YEAR_1970_US),
            NOW_US,
            False,
        ),  # its battery is empty, or was never there
        (ClockEvidence(service=True, stepped=True), NOW_US, True),  # somebody has set it by hand
        (ClockEvidence(stepped=True), YEAR_1970_US, False),
    ],
)
def test_clock_is_trusted_unless_it_is_too_early_or_awaits_its_time_service(
    evidence: ClockEvidence, now_us: int, known: bool
) -> None:
    assert is_clock_set(evidence, now_us) is known


def test_only_a_synchronized_clock_without_rtc_must_be_recorded_as_set() -> None:
    assert is_set_only_since_boot(ClockEvidence(service=True, synchronised=True), NOW_US)
    assert not is_set_only_since_boot(ClockEvidence(service=True, synchronised=True, battery_us=NOW_US), NOW_US)
    assert not is_set_only_since_boot(ClockEvidence(service=True), NOW_US)
    assert not is_set_only_since_boot(ClockEvidence(), NOW_US)


def test_evidence_is_read_from_kernel_and_time_service_files(tmp_path: Path) -> None:
    bare = LinuxClocks(tmp_path)
    assert (bare.boot, bare.evidence()) == ("unknown", ClockEvidence())
    files = {
        "proc/sys/kernel/random/boot_id": "3f9c01ab-0000-4000-8000-000000000000\n",
        "sys/class/rtc/rtc0/since_epoch": "1735689601\n",
        "run/systemd/timesync/synchronized": "",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    machine = LinuxClocks(tmp_path)
    assert machine.boot == "3f9c01ab"
    assert machine.evidence(stepped=True) == ClockEvidence(True, True, EARLIEST_US + 1_000_000, True)


def test_clock_offset_is_stable_unless_the_clock_is_stepped(seed: int) -> None:
    machine = LinuxClocks()
    found = [machine.offset_us() for _ in range(50)]
    assert max(found) - min(found) < 50_000
    assert abs(machine.since_boot_us() + found[0] - machine.time_us()) < 1_000_000


def _body(times_us: list[int]) -> bytes:
    return wire.encode_columns(
        [columns.timestamp_column("ts", times_us), columns.float_column("level", [0.5] * len(times_us))]
    )


def _rows(body: bytes, count: int) -> list[tuple[Any, Any]]:
    return [(row["ts"], row.get("unset_clock")) for row in decode_rows(body, count)]


def test_only_rows_in_the_clocks_range_are_flagged_and_corrected() -> None:
    mark = format_clock_flag("b0", 1000)
    unset = ClockRange(mark, 1000, 2000)
    body = flag_rows(_body([1500, 999_999, 1600]), 3, [unset])
    assert _rows(body, 3) == [(1500, mark), (999_999, None), (1600, mark)]
    assert _rows(correct_rows(body, 3, "b0", 501_000), 3) == [(501_500, None), (999_999, None), (501_600, None)]
    assert _rows(flag_rows(_body([1500, 1600]), 2, [unset]), 2) == [(1500, mark), (1600, mark)]


def test_arrays_and_bytes_stay_with_their_rows_through_a_correction() -> None:
    waves, photos = [array("f", [1.5, 2]), None], [None, b"\xff\xd8"]
    times = columns.timestamp_column("ts", [1500, 999_999])
    body = wire.encode_columns([times, columns.array_column("wave", waves, "f"), columns.bytes_column("photo", photos)])
    body = flag_rows(body, 2, [ClockRange(format_clock_flag("b0", 1000), 1000, 2000)])
    rows = decode_rows(correct_rows(body, 2, "b0", 501_000), 2)
    expected = list(zip((501_500, 999_999), waves, photos, strict=True))
    assert [(row["ts"], row["wave"], row["photo"]) for row in rows] == expected


def test_body_without_matching_rows_or_flags_is_returned_unchanged() -> None:
    body = _body([10, 20])
    assert flag_rows(body, 2, [ClockRange(format_clock_flag("b0", 1000), 1000, 2000)]) is body
    assert flag_rows(body, 2, [ClockRange("", 0, 100), ClockRange(format_clock_flag("b0", 0), 0, 100)]) is body
    assert correct_rows(body, 2, "b0", 5) is body
    foreign = flag_rows(body, 2, [ClockRange(format_clock_flag("b1", 0), 0, 100)])
    assert foreign is not body
    assert correct_rows(foreign, 2, "b0", 5) is foreign


def test_batch_spanning_a_clock_step_is_flagged_by_time_and_the_later_range_wins() -> None:
    mark = format_clock_flag("b0", 1000)
    stretches = [ClockRange("", 500_000, 600_000), ClockRange(mark, 1000, 2000)]
    assert _rows(flag_rows(_body([1990, 500_001]), 2, stretches), 2) == [(1990, mark), (500_001, None)]
    again = [ClockRange(format_clock_flag("b0", 7), 1500, 3000), *stretches]
    assert _rows(flag_rows(_body([1400, 1600]), 2, again), 2) == [(1400, mark), (1600, format_clock_flag("b0", 7))]
