"""Run an agent on a small file system that becomes full or read-only, and then works again."""

import resource
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.spool.inspection import read_spool
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows
from tests.support.cases import extended_except
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.faults.chaos_disk import full_disk, read_only_disk, small_disk
from tests.support.processes import Product
from tests.support.required import requires
from tests.support.wait import until

DEVICE = "well-1"
COUNTING = """
import itertools, os
from edgewater import every

numbers = itertools.count()

@every(0.05)
def counting():
    return {os.environ["RUN_NAME"]: next(numbers)}
"""
IMPATIENT_AGENT = """
import runpy
from edge_agent import disk_watchdog

disk_watchdog.FIRST_WAIT_S = disk_watchdog.CHECK_INTERVAL_S = 0.5
runpy.run_module("edge_agent.cli", run_name="__main__")
"""


class Device(Product):
    """An agent whose spool is on a small card. Each run counts from 0, in a reading with the run's name."""

    def __init__(self, tmp_path: Path, port: int) -> None:
        self.card = tmp_path / "card"
        self.spool = self.card / "spool"
        self.stand_in = tmp_path / "run" / f"spool-{DEVICE}"
        self.accepted: dict[str, int] = {}
        """For each run, the number of rows that a spool has accepted."""
        (tmp_path / "counting.py").write_text(COUNTING)
        command = [
            sys.executable, "-c", IMPATIENT_AGENT, "agent", "run", tmp_path / "counting.py", "--device", DEVICE,
            "--mqtt", f"mqtt://127.0.0.1:{port}", "--dir", self.spool, "--run-dir", tmp_path / "run",
            "--stall-s", "0.5", "--drain-timeout-s", "1", "--spool-commit-interval-s", "0",
        ]  # fmt: skip
        super().__init__(tmp_path / "run", f"agent-{DEVICE}", command)

    def begin(self, name: str, **environment: str) -> None:
        self.environment = {"RUN_NAME": name, **environment}
        self.start()

    def wait_for(self, counter: str) -> None:
        until(lambda: (self.status() or {}).get(counter, 0) >= 6 or not self.alive, what=counter)
        assert self.alive, self.tail()

    def wait_for_more_than(self, rows: int) -> None:
        until(lambda: self.status()["rows_accepted"] > rows, what=f"more than {rows} accepted rows")

    def note_accepted(self) -> None:
        status = self.status()
        self.accepted[self.environment["RUN_NAME"]] = status["rows_accepted"]

    def end(self) -> int:
        exit_status = self.terminate()
        self.note_accepted()
        return exit_status

    def assert_all_arrive_once(self, bridge: Acknowledger) -> None:
        bridge.rows_max = sys.maxsize
        self.begin("last")
        self.wait_for("rows_durable")
        until(lambda: len(read_spool(self.spool).epochs) == 1, what="the earlier sessions to be sent and closed")
        self.end()
        del self.accepted["last"]

        assert not self.stand_in.exists()
        assert all(self.accepted.values())
        received = read_numbers(bridge)
        assert {name: received.get(name) for name in self.accepted} == {
            name: list(range(count)) for name, count in self.accepted.items()
        }


def read_numbers(bridge: Acknowledger) -> dict[str, list[int]]:
    """Return the sorted values of each reading that has passed deduplication."""
    numbers: dict[str, list[int]] = {}
    for message in bridge.accepted:
        header, body = wire.decode_header(message)
        for row in decode_rows(wire.batch_body(header, body), header.rows):
            numbers.setdefault(row["name"], []).append(int(row["value"]))
    return {name: sorted(values) for name, values in numbers.items()}


@pytest.fixture
def bridge(embedded_mqtt) -> Iterator[Acknowledger]:
    with Acknowledger(embedded_mqtt.port) as running:
        yield running


@pytest.fixture
def device(tmp_path: Path, embedded_mqtt, bridge: Acknowledger) -> Iterator[Device]:
    """A stopped device with a backlog on its card, while the link loses all batches."""
    requires("small-disk")
    device = Device(tmp_path, embedded_mqtt.port)
    with small_disk(device.card, "16m"):
        try:
            bridge.rows_max = 0
            device.begin("card")
            device.wait_for("rows_accepted")
            assert device.end() == 3
            yield device
        finally:
            device.kill()


def wait_for_report(bridge: Acknowledger, text: str) -> None:
    until(lambda: any(text in report.problem for report in bridge.reports), what=f"a report that says {text!r}")


def test_rows_arrive_once_from_a_card_that_is_full_then_read_only_then_works(device, bridge) -> None:
    (device.spool / "spool.sqlite.reserve").unlink()  # As on a card that filled up under an earlier release.
    with full_disk(device.card):
        bridge.rows_max, bridge.answering = 2, False
        device.begin("full")
        device.wait_for("rows_accepted")
        wait_for_report(bridge, "rows wait in memory, because the disk is full")
        assert device.end() == 1
        assert "left in memory" in device.tail()

    with read_only_disk(device.card):
        bridge.rows_max, bridge.answering = sys.maxsize, True
        device.begin("read_only")
        until(lambda: len(read_numbers(bridge).get("full", ())) == device.accepted["full"], what="rows from memory")
        device.wait_for("rows_durable")
        wait_for_report(bridge, "rows wait in memory, because the disk is read-only")
        assert bridge.closed == []
        bridge.rows_max = 0
        # The bridge may still be taking one batch, so two further ones leave rows in memory for certain.
        device.wait_for_more_than(len(read_numbers(bridge)["read_only"]))
        device.wait_for_more_than(device.status()["rows_accepted"])
        assert device.end() == 1

    device.assert_all_arrive_once(bridge)


@pytest.mark.extended
def test_backlog_is_sent_from_a_card_without_any_room(device, bridge) -> None:
    (device.spool / "spool.sqlite.reserve").unlink()  # On ext4, its blocks would go to root.
    with full_disk(device.card):
        bridge.rows_max = sys.maxsize
        device.begin("full")
        until(lambda: len(read_numbers(bridge).get("card", ())) == device.accepted["card"], what="the card's backlog")
        device.wait_for("rows_durable")
        assert device.end() == 0
        assert bridge.closed == []

    device.assert_all_arrive_once(bridge)
    assert len(bridge.closed) == 2


@pytest.mark.extended
def test_single_run_on_a_full_card_succeeds_only_if_the_backlog_is_delivered(device, bridge) -> None:
    (device.spool / "spool.sqlite.reserve").unlink()
    (device.card.parent / "counting.py").write_text(COUNTING.replace("return {", "_ = {"))
    device.command.append("--once")
    with full_disk(device.card):
        device.begin("refused")
        assert device.wait() == 3

        bridge.rows_max = sys.maxsize
        device.command += ["--drain-timeout-s", "60"]
        device.begin("delivered")
        assert device.wait() == 0
    assert read_numbers(bridge) == {"card": list(range(device.accepted["card"]))}


@pytest.mark.parametrize(
    "point", extended_except(["agent.adopt.before_commit", "agent.adopt.after_commit"], "agent.adopt.after_commit")
)
def test_rows_from_memory_arrive_once_after_a_kill_during_the_copy(device, bridge, point: str) -> None:
    with read_only_disk(device.card):
        device.begin("memory")
        device.wait_for("rows_accepted")
        assert device.end() == 1

    device.begin("killed", EDGEWATER_CRASH_POINT=point)
    assert device.wait() == -9

    device.assert_all_arrive_once(bridge)


@pytest.mark.extended
def test_agent_under_systemd_leaves_a_failing_card_and_returns_with_its_rows(device, bridge) -> None:
    systemd = {"WATCHDOG_USEC": "60000000"}
    launcher_starts = device.run_dir / "starts"
    device.begin("leaving", **systemd)
    until(lambda: (device.status() or {}).get("rows_accepted", 0) >= 12, what="a write-ahead log of over 16 KiB")
    launcher_starts.touch()

    # Each commit now fails with an I/O error, also those that would delete the backlog.
    resource.prlimit(device.pid, resource.RLIMIT_FSIZE, (16 * 1024, 16 * 1024))
    bridge.rows_max = sys.maxsize
    assert device.wait() == 1
    device.note_accepted()
    assert len(read_numbers(bridge)["leaving"]) == device.accepted["leaving"]
    assert not launcher_starts.exists()

    with full_disk(device.card):
        bridge.rows_max = 0
        device.begin("memory", **systemd)
        device.wait_for("rows_accepted")
        wait_for_report(bridge, "rows wait in memory")

    assert device.wait() == 1
    device.note_accepted()
    assert read_spool(device.stand_in).has_pending
    assert (device.run_dir / "disk-restarts").read_text() == "2"
    device.assert_all_arrive_once(bridge)


def test_held_rows_of_killed_agents_are_reported_and_arrive_once_when_the_card_works(device, bridge) -> None:
    usual_command = device.command
    metered_command = [*usual_command, "--send-interval-s", "600"]

    def hold_rows_and_die(name: str) -> None:
        device.command = metered_command
        device.begin(name)
        device.wait_for("rows_held")
        device.kill()

    bridge.rows_max = sys.maxsize
    hold_rows_and_die("held_on_card")
    with read_only_disk(device.card):
        device.command = [*usual_command, "--once", "--drain-timeout-s", "30"]
        device.begin("once")
        assert device.wait() == 1
        assert "rows of an earlier run must wait for the disk" in device.tail()
        assert read_numbers(bridge).keys() - {"card"} == {"once"}
        hold_rows_and_die("held_in_memory")

    device.command = usual_command
    device.assert_all_arrive_once(bridge)
    for name in ("held_on_card", "held_in_memory"):
        numbers = read_numbers(bridge)[name]
        assert numbers == list(range(max(6, len(numbers))))
