"""A clock that is not set: how that is known, and how rows are marked and corrected."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from edge_agent.clock.sync_check import EARLIEST_US, Evidence, is_set, rests_on_its_service
from edge_agent.clock.system_clock import Machine
from edge_agent.clock.unsynced_rows import Stretch, corrected, mark_of, marked
from edgewater.protocol import columns, wire
from edgewater.protocol.batch_to_rows import rows_of_body

NOW_US = EARLIEST_US + 86_400_000_000
YEAR_1970_US = 60_000_000


@pytest.mark.parametrize(
    ("evidence", "now_us", "known"),
    [
        (Evidence(), NOW_US, True),  # a container, a closed site: nobody says anything
        (Evidence(), YEAR_1970_US, False),
        (Evidence(service=True), NOW_US, False),  # a Raspberry Pi that goes on with the time of its last shutdown
        (Evidence(service=True, synchronised=True), NOW_US, True),
        (Evidence(service=True, synchronised=True), YEAR_1970_US, False),
        (Evidence(service=True, battery_us=NOW_US), NOW_US, True),
        (Evidence(service=True, battery_us=YEAR_1970_US), NOW_US, False),  # its battery is empty, or was never there
        (Evidence(service=True, stepped=True), NOW_US, True),  # somebody has set it by hand
        (Evidence(stepped=True), YEAR_1970_US, False),
    ],
)
def test_when_a_clock_is_set(evidence: Evidence, now_us: int, known: bool) -> None:
    """A clock is believed unless it is before this program, or a time service is still to set it."""
    assert is_set(evidence, now_us) is known


def test_what_a_later_look_may_not_see() -> None:
    """Only a clock that its service has set, on a machine without a battery, has to be remembered as set."""
    assert rests_on_its_service(Evidence(service=True, synchronised=True), NOW_US)
    assert not rests_on_its_service(Evidence(service=True, synchronised=True, battery_us=NOW_US), NOW_US)
    assert not rests_on_its_service(Evidence(service=True), NOW_US)
    assert not rests_on_its_service(Evidence(), NOW_US)


def test_what_a_machine_says(tmp_path: Path) -> None:
    """The files of kernel and time service become evidence; where there are none, there is nothing to judge by."""
    bare = Machine(tmp_path)
    assert (bare.boot, bare.evidence()) == ("unknown", Evidence())
    files = {
        "proc/sys/kernel/random/boot_id": "3f9c01ab-0000-4000-8000-000000000000\n",
        "sys/class/rtc/rtc0/since_epoch": "1735689601\n",
        "run/systemd/timesync/synchronized": "",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    machine = Machine(tmp_path)
    assert machine.boot == "3f9c01ab"
    assert machine.evidence(stepped=True) == Evidence(True, True, EARLIEST_US + 1_000_000, True)


def test_the_offset_does_not_move(seed: int) -> None:
    """While nobody sets the clock, it keeps its distance from the time since the boot."""
    machine = Machine()
    found = [machine.offset_us() for _ in range(50)]
    assert max(found) - min(found) < 50_000
    assert abs(machine.since_boot_us() + found[0] - machine.time_us()) < 1_000_000


def _body(times_us: list[int]) -> bytes:
    return wire.encode_columns([columns.timestamps("ts", times_us), columns.floats("level", [0.5] * len(times_us))])


def _rows(body: bytes, count: int) -> list[tuple[Any, Any]]:
    return [(row["ts"], row.get("unset_clock")) for row in rows_of_body(body, count)]


def test_rows_are_marked_and_corrected() -> None:
    """Rows whose times the clock can have said are marked, and move by as much as it was off; others stay."""
    mark = mark_of("b0", 1000)
    unset = Stretch(mark, 1000, 2000)
    body = marked(_body([1500, 999_999, 1600]), 3, [unset])
    assert _rows(body, 3) == [(1500, mark), (999_999, None), (1600, mark)]
    assert _rows(corrected(body, 3, "b0", 501_000), 3) == [(501_500, None), (999_999, None), (501_600, None)]
    assert _rows(marked(_body([1500, 1600]), 2, [unset]), 2) == [(1500, mark), (1600, mark)]


def test_what_needs_no_change_is_the_same() -> None:
    """Bytes without a mark, or with one of another boot, are given back as they are."""
    body = _body([10, 20])
    assert marked(body, 2, [Stretch(mark_of("b0", 1000), 1000, 2000)]) is body
    assert marked(body, 2, [Stretch("", 0, 100), Stretch(mark_of("b0", 0), 0, 100)]) is body
    assert corrected(body, 2, "b0", 5) is body
    foreign = marked(body, 2, [Stretch(mark_of("b1", 0), 0, 100)])
    assert foreign is not body
    assert corrected(foreign, 2, "b0", 5) is foreign


def test_a_batch_over_the_moment_at_which_the_clock_was_set() -> None:
    """Rows before and after it are told apart by their times; where both could be, the later clock counts."""
    mark = mark_of("b0", 1000)
    stretches = [Stretch("", 500_000, 600_000), Stretch(mark, 1000, 2000)]
    assert _rows(marked(_body([1990, 500_001]), 2, stretches), 2) == [(1990, mark), (500_001, None)]
    again = [Stretch(mark_of("b0", 7), 1500, 3000), *stretches]
    assert _rows(marked(_body([1400, 1600]), 2, again), 2) == [(1400, mark), (1600, mark_of("b0", 7))]
