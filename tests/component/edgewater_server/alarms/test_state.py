"""An alarm's state follows the rules, the readings and the time: hours, edits, clock steps, history and `close`."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import RejectError
from edgewater.protocol.streams import IMPORTED
from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.tracking.table import close_alarm, list_alarms
from lake.commits import open_commits
from lake.devices.registry import update_registry
from tests.support.data.keyed_steps import table_of
from tests.support.fakes.ingest_status import build_ingest_status

START = datetime(2026, 3, 2, 21, 50, tzinfo=UTC)
HOT = 'reading = "t"\nabove = 80\n'
HELD = HOT + "holds = true\n"
NIGHT = 'hours = "22:00-06:00"\n'
SILENT = 'silent = "10m"\n'
RISES = 'reading = "t"\nrises = 5\nwithin = "1h"\n'
CHANGED = "ended (its rule was changed)"


class RecordingService(AlarmService):
    events: list[str]

    def _queue_events(self, *arguments) -> None:
        for entry, event, _ in self._tracker.events:
            self.events.append(f"{event} ({entry.reason})" if entry.reason else event)
        super()._queue_events(*arguments)


class Plant:
    """A service with one rule and a manual clock. Each action returns the events of the evaluation that follows it."""

    def __init__(self, folder: Path, rule: str) -> None:
        self.folder, self.clock = folder, ManualClock(int(START.timestamp() * 1e6))
        self.lake = open_commits(folder / "lake", create=True)
        self.seen_s: dict[str, float] = {}
        self.seq = 0
        self.save(rule)
        self.restart()

    def save(self, rule: str) -> None:
        new = self.folder / "new.toml"
        new.write_text('[alarm]\ntimezone = "UTC"\n' + (rule and f'[[alarms]]\nname = "rule"\nto = []\n{rule}'))
        new.replace(self.folder / "edgewater.toml")

    def restart(self, after_s: float = 0) -> list[str]:
        """Start a new service without stopping the old one cleanly."""
        self.clock.advance(after_s)
        self.service = RecordingService(
            self.folder / "edgewater.toml", self.folder, self.lake, clock=self.clock, read_status=self._read_status
        )
        return self.advance(0)

    def _read_status(self, _needs_devices: bool) -> Any:
        return build_ingest_status(self.clock.time_us() / 1e6, self.seen_s)

    def advance(self, seconds: float = 1) -> list[str]:
        self.clock.advance(seconds)
        self.service.events = []
        self.service.run_once()
        return self.service.events

    def write(self, value: float, ts: datetime | None = None, **columns: Any) -> None:
        now = read_utc(self.clock)
        self.seq += 1
        self.seen_s["a"] = now.timestamp()
        row = {"ts": ts or now, "received_at": now, "device": "a", "epoch": 1, "seq": self.seq, "name": "t"}
        self.lake.write({"readings": table_of([{**row, "value": float(value), **columns}])})

    def send(self, value: float, ts: datetime | None = None, **columns: Any) -> list[str]:
        self.write(value, ts, **columns)
        return self.advance()

    def edit(self, rule: str) -> list[str]:
        self.save(rule)
        return self.advance()

    def register(self, device: str, values: dict[str, str]) -> list[str]:
        update_registry(self.lake, {device: values}, read_utc(self.clock))
        return self.advance()

    def close_alarm(self, number: int) -> list[str]:
        close_alarm(self.lake, number, "anna", now=read_utc(self.clock))
        return self.advance()

    def step(self, seconds: float) -> list[str]:
        self.clock.jump(seconds)
        return self.advance()


class TestTime:
    @pytest.mark.parametrize(("own", "since"), [("", "03 Mar 03:20"), ('timezone = "Europe/Vienna"', "02 Mar 22:50")])
    def test_messages_are_in_the_display_zone_unless_alarms_have_their_own(self, tmp_path, own, since) -> None:
        plant = Plant(tmp_path, "")
        rule = f'[[alarms]]\nname = "rule"\nto = []\ntext = "since {{since}}"\n{HOT}'
        (tmp_path / "edgewater.toml").write_text(f'[display]\ntimezone = "Asia/Kolkata"\n[alarm]\n{own}\n{rule}')
        assert plant.restart() + plant.send(95) == ["raised"]
        assert [alarm["text"] for alarm in list_alarms(plant.lake.snapshot(), START)] == [f"since {since}"]

    @pytest.mark.extended
    def test_held_value_raises_an_alarm_each_night_until_it_changes(self, tmp_path) -> None:
        plant = Plant(tmp_path, HELD + NIGHT + 'for = "1m"\n')
        assert plant.send(95) == plant.advance(630) == []
        assert plant.advance(30) == ["raised"]
        assert plant.advance(8 * 3600) == ["ended (its hours are over)"]
        assert plant.restart(16 * 3600) == ["raised"]
        assert plant.send(20) == ["ended"]

    def test_value_from_just_before_the_end_of_the_hours_does_not_raise_the_alarm_again(self, tmp_path) -> None:
        plant = Plant(tmp_path, HOT + 'hours = "21:00-22:00"\n')
        assert plant.send(95) == ["raised"]
        assert plant.advance(600) == ["ended (its hours are over)"]
        assert plant.send(95, START + timedelta(seconds=595)) == []

    def test_ends_after_ends_the_alarm_without_another_value(self, tmp_path) -> None:
        plant = Plant(tmp_path, HOT + 'ends_after = "5m"\n')
        assert plant.send(95) == ["raised"]
        assert plant.send(20) == plant.advance(290) == []
        assert plant.advance(20) == ["ended"]
        assert plant.send(95) == ["raised"]

    def test_silence_ends_with_its_hours(self, tmp_path) -> None:
        plant = Plant(tmp_path, SILENT + 'hours = "21:00-23:00"\n')
        plant.send(20)
        assert plant.advance(600) == ["raised"]
        assert plant.advance(3600) == ["ended (its hours are over)"]

    @pytest.mark.parametrize("rule", [SILENT, RISES + 'for = "10m"\n'])
    def test_duration_continues_after_a_restart_and_unrelated_edits(self, tmp_path, rule) -> None:
        plant = Plant(tmp_path, rule)
        plant.write(10, START - timedelta(seconds=1))
        assert plant.send(20) == plant.advance(5) == plant.restart(300) == []
        assert plant.register("other", {"expected": "no"}) == plant.edit(rule + 'severity = "info"\n') == []
        assert plant.advance(305) == ["raised"]


class TestEdits:
    def test_changed_limit_applies_to_the_last_value_but_not_to_the_past(self, tmp_path) -> None:
        plant = Plant(tmp_path, HOT.replace("80", "90"))
        for value in (88, 20, 85):
            assert plant.send(value) == []
        assert plant.edit(HOT) == ["raised"]
        assert plant.edit(HOT.replace("80", "70")) == []
        assert plant.send(20, START - timedelta(seconds=5)) == [], "a late value announces no old excursion"
        plant.save(HOT.replace("80", "100"))
        assert plant.restart(1) == [CHANGED]

    def test_limit_in_the_registry_applies_at_once(self, tmp_path) -> None:
        plant = Plant(tmp_path, 'reading = "t"\nabove = "high"\n')
        assert plant.send(85) == []
        assert plant.register("*", {"t.high": "80"}) == ["raised"]
        assert plant.register("a", {"expected": "no"}) == []
        assert plant.register("a", {"t.high": "90"}) == [CHANGED]

    def test_site_of_a_gateway_applies_at_once_to_its_children(self, tmp_path) -> None:
        plant = Plant(tmp_path, HOT + 'site = "north"\n')
        assert plant.send(95, device="gw~m1") == []
        assert plant.register("gw", {"site": "north"}) == ["raised"]
        assert plant.restart(1) == []
        assert plant.register("gw~m1", {"site": "south"}) == ["ended (it is not watched any more)"]

    def test_new_rule_finds_a_value_that_has_been_held_for_days(self, tmp_path) -> None:
        plant = Plant(tmp_path, SILENT.replace("10m", "30d"))
        assert plant.send(95) == plant.advance(5 * 86_400) == []
        assert plant.edit(HELD) == ["raised"]

    def test_last_rule_can_be_removed_but_a_file_that_is_empty_for_a_moment_ends_nothing(self, tmp_path) -> None:
        plant = Plant(tmp_path, HOT)
        assert plant.send(95) == ["raised"]
        (tmp_path / "edgewater.toml").write_text("")
        assert plant.advance() == plant.edit(HOT) == []
        (tmp_path / "edgewater.toml").write_text("")
        assert plant.advance() + plant.advance() == ["ended (it is not watched any more)"]

    def test_new_rule_does_not_raise_what_an_unread_value_has_already_ended(self, tmp_path) -> None:
        plant = Plant(tmp_path, HOT.replace("80", "100"))
        assert plant.send(95) == []
        plant.clock.advance(60)
        plant.write(20)
        assert plant.edit(HELD) == ["ended"]

    def test_longer_timeout_ends_a_silence(self, tmp_path) -> None:
        plant = Plant(tmp_path, SILENT)
        plant.send(20)
        assert plant.advance(600) == ["raised"]
        assert plant.edit(SILENT.replace("10m", "1h")) == [CHANGED]


@pytest.mark.parametrize("step_s", [-480, 480, pytest.param(-400 * 86_400, marks=pytest.mark.extended)])
class TestClockSteps:
    @pytest.mark.parametrize("has_own_clock", [False, True])
    def test_step_changes_neither_order_nor_duration_of_values(self, tmp_path, step_s, has_own_clock) -> None:
        plant = Plant(tmp_path, HOT + 'for = "1m"\n')

        def send(value: float) -> list[str]:
            return plant.send(value, START + timedelta(seconds=plant.clock.monotonic_s()) if has_own_clock else None)

        assert send(95) == plant.advance(20) == plant.step(step_s) == send(95) == plant.restart(40) == []
        assert send(95) == ["raised"]
        assert send(20) == ["ended"]
        (alarm,) = list_alarms(plant.lake.snapshot(), START - timedelta(days=500))
        assert alarm["state"] == "ended"

    @pytest.mark.parametrize("rule", [SILENT, HELD + 'for = "10m"\n'])
    def test_step_is_not_elapsed_time(self, tmp_path, step_s, rule) -> None:
        plant = Plant(tmp_path, rule)
        assert plant.send(95) == plant.step(step_s) == plant.restart(590) == []
        assert plant.advance(10) == ["raised"]
        assert plant.send(20) == ["ended"]


@pytest.mark.parametrize("rule", [HOT, SILENT])
def test_alarms_work_after_a_start_with_the_clock_a_year_ahead(tmp_path, rule) -> None:
    plant = Plant(tmp_path, rule)
    plant.send(20)
    for step_days in (365, -365):
        plant.clock.jump(step_days * 86_400)
        plant.restart()
        plant.send(20)

        assert plant.send(95) + plant.advance(700) == ["raised"]
        assert plant.send(20) == ["ended"]

    assert {alarm["state"] for alarm in list_alarms(plant.lake.snapshot(), START)} == {"ended"}


def test_row_that_was_on_its_way_during_a_step_back_comes_before_later_ones(tmp_path) -> None:
    plant = Plant(tmp_path, HOT)
    plant.write(20)
    plant.clock.jump(-480)
    assert plant.send(95) == ["raised"]
    assert plant.advance(470) == plant.send(95) == []


def test_late_value_after_a_step_does_not_lengthen_a_duration(tmp_path) -> None:
    plant = Plant(tmp_path, HOT + 'for = "1m"\n')
    assert plant.send(95, START - timedelta(seconds=1)) == plant.step(480) == plant.advance(70) == []
    assert plant.send(95, read_utc(plant.clock) - timedelta(seconds=30)) == []
    assert plant.send(95) == ["raised"]


def test_step_that_puts_a_slow_device_far_ahead_does_not_lengthen_a_duration(tmp_path) -> None:
    plant = Plant(tmp_path, HOT + 'for = "1m"\n')
    device_time = START - timedelta(minutes=10)
    assert plant.send(95, device_time) == plant.step(-3600) == []
    assert plant.send(95, device_time + timedelta(seconds=2)) == plant.advance(60) == []
    assert plant.send(95, device_time + timedelta(seconds=63)) == ["raised"]


def test_imported_history_neither_raises_nor_ends_an_alarm(tmp_path) -> None:
    plant = Plant(tmp_path, HOT)
    assert plant.send(95, START - timedelta(days=700), function=IMPORTED) == []
    assert plant.send(95) == ["raised"]
    assert plant.send(20, function=IMPORTED) == []


def test_rise_is_found_for_a_device_whose_clock_is_hours_behind(tmp_path) -> None:
    plant = Plant(tmp_path, RISES)
    plant.write(10, START - timedelta(hours=2, seconds=1))
    plant.write(20, START - timedelta(hours=2))
    assert plant.advance(5) == ["raised"]
    assert plant.advance(3600) == ["ended"]


@pytest.mark.parametrize("clock_hours", [0, 2])
def test_row_from_the_future_neither_hides_nor_ends_a_rise(tmp_path, clock_hours) -> None:
    plant = Plant(tmp_path, RISES)
    events = []
    for value, days in ((10, 0), (10, 3650), (20, 0), (20, 3650)):
        plant.write(value, read_utc(plant.clock) + timedelta(days=days, hours=clock_hours))
        events.append(plant.advance(5))
    assert events == [[], [], ["raised"], []]


def test_row_from_the_future_holds_no_alarm_open_in_a_table_without_arrival_times(tmp_path) -> None:
    plant = Plant(tmp_path, 'table = "worn"\nends_after = "1h"\n')
    rows = table_of([{"device": "a", "ts": START + timedelta(days=days)} for days in (0, 3650)])
    plant.lake.write({"worn": rows.select(["device", "ts"])})
    assert plant.advance(5) == ["raised"]
    assert plant.advance(3600) == ["ended"]


def test_step_back_together_with_an_edit_does_not_shorten_a_silence(tmp_path) -> None:
    plant = Plant(tmp_path, SILENT)
    assert plant.send(20) == []
    plant.clock.jump(-30)
    plant.save(SILENT + 'severity = "info"\n')
    assert plant.advance(60) == []
    assert plant.advance(550) == ["raised"]


def test_spike_of_no_length_that_time_has_ended_is_not_announced_again(tmp_path) -> None:
    plant = Plant(tmp_path, HOT + 'ends_after = "1m"\n')
    plant.write(95)
    assert plant.send(20) == ["raised"]
    assert plant.advance(70) == ["ended"]
    assert plant.send(20) == []


class TestClose:
    @pytest.mark.extended
    def test_alarm_is_not_taken_back_when_late_values_join_it_to_a_closed_one(self, tmp_path) -> None:
        plant = Plant(tmp_path, HOT + 'ends_after = "1m"\n')
        assert plant.send(95) == ["raised"]
        assert plant.close_alarm(1) == ["ended (closed by anna)"]
        assert plant.send(20) == plant.advance(70) == []
        assert plant.send(95) == ["raised"]
        assert plant.send(20) + plant.advance(70) == ["ended"]
        assert plant.send(95, START + timedelta(seconds=40)) == []

    @pytest.mark.extended
    def test_closed_alarm_returns_only_after_its_condition_was_false(self, tmp_path) -> None:
        plant = Plant(tmp_path, HOT)
        assert plant.send(95) == ["raised"]
        assert plant.close_alarm(1) == ["ended (closed by anna)"]
        with pytest.raises(RejectError, match="alarm 1 is not open any more"):
            plant.close_alarm(1)
        assert plant.restart(40 * 86_400) == plant.send(96) == plant.edit(HOT.replace("80", "70")) == []
        assert plant.send(20) == []
        assert plant.send(95) == ["raised"]

    def test_closed_silence_returns_only_after_the_device_was_seen(self, tmp_path) -> None:
        plant = Plant(tmp_path, SILENT)
        plant.send(20)
        assert plant.advance(600) == ["raised"]
        assert plant.close_alarm(1) == ["ended (closed by anna)"]
        assert plant.restart(3600) == plant.send(20) == []
        assert plant.advance(600) == ["raised"]
