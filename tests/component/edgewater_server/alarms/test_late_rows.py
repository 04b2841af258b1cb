"""`rises`, `falls` and `table`: rows that are late by design, streams, and the replay of `alarms test`."""

import random
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.cli.main import main
from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.evaluation.incremental_reader import IncrementalReader
from edgewater_server.alarms.queries import change_rules
from edgewater_server.alarms.rule_checks.backtest import backtest_rules
from edgewater_server.alarms.service import AlarmService
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS
from stream_jobs.engine.registration import register_job
from tests.support.fakes.ingest_status import build_ingest_status

START = datetime(2026, 3, 2, 21, 58, tzinfo=UTC)
FALLS = 'reading = "level"\nfalls = 10\nwithin = "15s"\n'
TABLE = 'table = "readings"\nends_after = "20s"\n'


class Site:
    """A service with a manual clock. The device `well` sends every ten minutes."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.file = folder / "edgewater.toml"
        self.clock = ManualClock(int(START.timestamp() * 1e6))
        self.lake = open_commits(folder / "lake", create=True)
        self.send_intervals_s = {"well": 600}
        self._seq = 0

    @property
    def now(self) -> datetime:
        return read_utc(self.clock)

    def write_rules(self, *rules: str, receivers: str = "") -> None:
        """Write the settings file. The rules are named by their numbers."""
        to = '["valve"]' if receivers else "[]"
        entries = [f'[[alarms]]\nname = "{number}"\nto = {to}\n{rule}' for number, rule in enumerate(rules)]
        self.file.write_text('[alarm]\ntimezone = "UTC"\n' + "".join(entries) + receivers)

    def start(self, *rules: str, receivers: str = "") -> None:
        self.write_rules(*rules, receivers=receivers)
        self.service = AlarmService(self.file, self.folder, self.lake, clock=self.clock, read_status=self._read_status)
        self.service.run_once()

    def _read_status(self, needs_devices: bool) -> Any:
        now_s = self.now.timestamp()
        seen_s = dict.fromkeys(self.send_intervals_s, now_s) if needs_devices else {}
        return build_ingest_status(now_s, seen_s, send_intervals_s=self.send_intervals_s)

    def build_rows(self, device: str, values_by_age_s: dict[int, float], **columns: Any) -> list[dict[str, Any]]:
        self._seq += 1
        origin = {"device": device, "received_at": self.now, "epoch": 1, "seq": self._seq, "name": "level", **columns}
        return [
            {"ts": self.now - timedelta(seconds=age_s), "value": float(value), **origin}
            for age_s, value in values_by_age_s.items()
        ]

    def send(self, device: str, values_by_age_s: dict[int, float], **columns: Any) -> None:
        rows = self.build_rows(device, values_by_age_s, **columns)
        self.lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})

    def advance(self, seconds: float = 5) -> set[str]:
        """Let time pass, and return the devices with an open alarm."""
        self.clock.advance(seconds)
        self.service.run_once()
        assert self.service.get_status_fields()["waiting_for"] == ""
        return {row["device"] for row in self.select("edgewater_alarms") if row["state"] == "raised"}

    def select(self, table: str) -> list[dict[str, Any]]:
        snapshot = self.lake.snapshot()
        return snapshot.query(f"FROM {table}").dicts() if table in snapshot.tables else []


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    with site.lake:
        yield site


def test_fall_between_two_sends_counts_only_for_a_metered_device_and_its_children(site: Site) -> None:
    site.start(FALLS)
    for device in ("well", "well~tank", "wired"):
        site.send(device, {500: 100, 499: 30, 0: 30})
    site.send("well~backlog", {700: 100, 699: 30, 0: 30})
    site.send("well~imported", {5: 100, 4: 30}, function="import")
    site.send("well~slow", {500: 100, 480: 30, 0: 30})
    assert site.advance() == {"well", "well~tank"}

    site.start(FALLS)
    assert site.advance(165) == {"well", "well~tank"}
    assert site.advance() == set()
    assert [row["text"] for row in site.select("edgewater_alarms") if row["device"] == "well"] == [
        "well: level falls by more than 10 within 15s, to 30"
    ]


def test_fall_counts_when_the_interval_is_reported_after_the_rows(site: Site) -> None:
    site.send_intervals_s = {}
    site.send("well", {2: 100, 1: 30, 0: 30})
    site.clock.advance(400)
    site.start(FALLS)
    assert site.advance() == set()
    site.send_intervals_s = {"well": 600}
    assert site.advance() == {"well"}


def test_for_is_measured_by_the_timestamps_of_late_rows(site: Site) -> None:
    site.start(FALLS + 'for = "1m"\n')
    site.send("well~brief", {500: 100, 499: 30, 0: 30})
    site.send("well~lasting", {age_s: 3 * age_s for age_s in range(500, 400, -5)} | {0: 1215})
    assert site.advance() == site.advance(70) == {"well~lasting"}


def test_hours_apply_to_when_a_late_fall_happened(site: Site) -> None:
    site.start(FALLS + 'hours = "21:00-21:55"\n', FALLS + 'hours = "21:55-23:00"\n')
    site.send("well", {500: 100, 499: 30, 0: 30})
    assert site.advance() == {"well"}
    assert [row["rule"] for row in site.select("edgewater_alarms")] == ["0"]


def test_fall_is_found_after_the_clock_of_the_device_was_set_back(site: Site) -> None:
    site.start(FALLS)
    site.send("wired", {1: 100, 0: 30})
    assert site.advance() == {"wired"}
    assert site.advance(305) == set()
    site.send("wired", {7201: 100, 7200: 30})
    assert site.advance() == {"wired"}


def test_rule_whose_period_never_has_two_values_is_a_warning(site: Site) -> None:
    site.start(FALLS, FALLS.replace("15s", "11m"))
    site.send("well", {0: 100})
    site.advance(600)
    site.send("well", {0: 30})
    assert site.advance() == {"well"}
    assert [notice["text"] for notice in site.service.get_status_fields()["notices"]] == [
        (
            "alarm rule 0 (level falls by more than 10 within 15s) cannot fire for device well, whose values come at "
            "an interval of 10 min or more; raise within, or measure more often"
        )
    ]


@pytest.mark.parametrize(
    "columns", [("device", "ts", "value", "received_at", "epoch", "seq"), ("device", "ts", "value")]
)
def test_fall_is_found_in_a_column_of_a_stream_or_of_a_jobs_table(site: Site, columns: tuple[str, ...]) -> None:
    site.start(FALLS.replace('"level"', '"value"\nstream = "tanks"'))
    site.send("reading", {1: 100, 0: 30}, name="value")
    for well, wired in (({300: 100}, {0: 100}), ({300: 30, 0: 30}, {0: 95})):
        assert site.advance() == set()
        rows = pa.Table.from_pylist(site.build_rows("well", well) + site.build_rows("wired", wired))
        site.lake.write({"tanks": rows.select(columns)})
    assert site.advance() == {"well"}


def test_late_row_of_a_table_counts_from_its_arrival(site: Site) -> None:
    site.start(TABLE)
    for device, age_s in (("well", 500), ("well~door", 500), ("wired", 500), ("well~backlog", 700)):
        site.send(device, {age_s: 1})
    site.send("imported", {0: 1}, function="import")
    assert site.advance() == site.advance(10) == {"well", "well~door"}
    assert site.advance() == set()


def test_row_of_a_final_table_counts_from_the_end_of_its_grace_period(site: Site) -> None:
    site.send("wired", {0: 1})
    job = Job("hours")
    job.sql(
        "hours", "SELECT device, time_bucket(INTERVAL '1 hour', ts) AS ts FROM readings GROUP BY ALL", final="10 min"
    )
    register_job(site.lake, job, {})
    site.start(TABLE.replace("readings", "hours"))

    rows = site.build_rows("wired", {4200: 1}) + site.build_rows("old", {7800: 1})
    site.lake.write({"hours": pa.Table.from_pylist(rows).select(["device", "ts"])})
    assert site.advance() == {"wired"}
    assert site.advance(75) == set()


@pytest.mark.parametrize("rule", [FALLS, TABLE])
def test_late_row_that_is_older_than_expires_calls_nothing(site: Site, rule: str) -> None:
    site.send_intervals_s = {"old": 600, "recent": 600}
    site.start(rule, receivers='[to.valve]\ncall = "valve"\nstart = { open = 0 }\nexpires = "2m"\n')
    site.send("old", {500: 100, 499: 30} | ({0: 30} if rule == FALLS else {}))
    site.send("recent", {60: 100, 59: 30} | ({0: 30} if rule == FALLS else {}))
    with patch("edgewater_server.alarms.calls.queue.CallQueue.start_attempts"):
        site.clock.advance(5)
        site.service.run_once()
    calls = {row["device"]: (row["attempts"], row["detail"]) for row in site.select("edgewater_calls")}
    assert calls["old"] == (0, "the latest reading is too old")
    assert calls["recent"][0] == 1


def test_many_rules_share_one_query_and_keep_their_own_amounts_and_periods(site: Site) -> None:
    site.start(*(f'reading = "level"\nrises = {n % 10 * 10}\nwithin = "{n // 10 + 1}m"\n' for n in range(100)))
    site.send("wired", {400: 0, 100: 20, 0: 45})
    with patch.object(IncrementalReader, "select_new", autospec=True, side_effect=IncrementalReader.select_new) as read:
        site.advance()
    assert read.call_count == 1
    expected = [n for n in range(100) if (n >= 10 and n % 10 <= 2) or (n >= 60 and n % 10 <= 4)]
    assert sorted(int(row["rule"]) for row in site.select("edgewater_alarms")) == expected


def test_too_many_values_are_a_problem_until_they_are_old(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_rules, "VALUES_MAX", 2)
    site.send("wired", {2: 100, 1: 100, 0: 100})
    site.start(FALLS)
    assert "read 3 values of readings at once, and the limit is 2;" in site.service.get_status_fields()["waiting_for"]
    site.clock.advance(400)
    site.send("wired", {1: 100, 0: 30})
    assert site.advance() == {"wired"}


def test_rule_that_comes_to_watch_a_device_sees_its_recent_values(site: Site) -> None:
    site.start(FALLS + 'site = "north"\n')
    site.send("well~tank", {500: 100, 499: 30, 0: 30})
    assert site.advance() == set()
    update_registry(site.lake, {"well": {"site": "north"}}, site.now)
    assert site.advance() == {"well~tank"}


def test_values_from_before_the_servers_clock_was_set_back_make_no_fall(site: Site) -> None:
    site.start(FALLS)
    site.send("wired", {0: 30})
    assert site.advance() == set()
    site.clock.jump(-12)
    site.send("wired", {0: 100})
    assert site.advance(10) == set()
    site.send("wired", {0: 50})
    assert site.advance(4) == {"wired"}


_REPLAYED_RULES = (
    'reading = "level"\nabove = 70\nfor = "20s"\n',
    'reading = "level"\nrises = 30\nwithin = "40s"\n',
    'reading = "level"\nrises = 20\nwithin = "1m"\nfor = "30s"\n',
    'reading = "level"\nfalls = 30\nwithin = "25s"\nends_after = "15s"\n',
    'reading = "level"\nfalls = 20\nwithin = "1m"\nends_after = "15s"\nhours = "21:59-22:01"\n',
    'table = "readings"\nends_after = "25s"\n',
    'reading = "value"\nstream = "tanks"\nfalls = 30\nwithin = "40s"\n',
    'reading = "value"\nstream = "tanks"\nbelow = 30\n',
)


@pytest.mark.parametrize("run", [0, *(pytest.param(run, marks=pytest.mark.extended) for run in (1, 2))])
def test_replay_gives_the_alarms_of_the_live_service(site: Site, run: int) -> None:
    generator = random.Random(run)
    site.send_intervals_s = {"well": 60}
    site.start(*_REPLAYED_RULES)
    for step in range(1, 39 if run == 0 else 121):
        site.clock.advance(5)
        rows = []
        if step % 2 == 0:
            for device in generator.sample("abcdef", 3):
                rows += site.build_rows(device, {0: generator.randrange(100)})
        if step % 12 == 0:
            for device in ("well", "well~x", "well~y"):
                ages_s = sorted(generator.sample(range(0, 60, 10), 2), reverse=True)
                rows += site.build_rows(device, {age_s: generator.randrange(100) for age_s in ages_s})
        if rows:
            site.lake.write({"readings": pa.Table.from_pylist(rows, READINGS), "tanks": pa.Table.from_pylist(rows)})
        site.service.run_once()

    replayed = backtest_rules(site.lake, site.service.rules, lambda _: {}, START, site.send_intervals_s, site.clock)
    live = {(row["rule"], row["device"], row["since"], row["until"]) for row in site.select("edgewater_alarms")}
    assert {(alarm.alarm.name, alarm.device, alarm.since, alarm.until) for alarm in replayed} == live
    assert len(replayed) == len(live)
    assert len({alarm[0] for alarm in live}) == len(_REPLAYED_RULES)


def test_command_replays_the_whole_period_with_imports_and_names_what_it_cannot(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    others = ('sql = "SELECT device FROM readings"\n', "problems = true\n", 'silent = "1m"\nreading = "level"\n')
    site.write_rules(FALLS, TABLE, TABLE.replace("readings", "missing"), *others)
    site.send("wired", {1: 100, 0: 30})
    site.send("old", {90_000: 100, 89_999: 30, 5000: 100, 4999: 30}, function="import")
    site.clock.advance(120)
    site.send("wired", {0: 30})
    command = ["alarms", "test", "--dir", str(site.folder), "--config", str(site.file), "--since", "2026-03-01"]
    assert main(command) == 0
    assert capsys.readouterr().out.splitlines()[-6:] == [
        "0: 3 times",
        "1: 4 times",
        "2: 0 times",
        "3: cannot be replayed, because the lake does not record what it would have found",
        "4: cannot be replayed, because the lake does not record what it would have found",
        "5: 1 time",
    ]
