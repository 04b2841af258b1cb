"""Commands read a day in the zone that the lake records, although they are given only its folder."""

import io
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import edgewater
from edgewater.cli.main import main
from edgewater_server.alarms.rule_checks import backtest
from lake.commits import open_commits
from lake.dead_letters import search
from lake.project_zone import record_timezone
from stream_jobs.cli import rerun
from stream_jobs.engine.steps.rerun import LetterChanges

DAY = "2026-03-08"  # It has 23 hours in Chicago.
DAY_START = datetime(2026, 3, 8, 6, tzinfo=UTC)
LOCAL_START = "In America/Chicago, the period is from 2026-03-08 00:00-06:00"
JOB = """from edgewater import Job
job = Job("counts")

@job.step(stream="readings", table="counts", key="device")
def count(row, state):
    return None
"""


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Leave a lake in `site/lake` with a reading of 1 in each hour around DAY, and no settings file."""
    monkeypatch.chdir(tmp_path)
    times = [DAY_START + timedelta(hours=hour) for hour in range(-24, 47)]
    with edgewater.open("site/lake", create=True) as lake, lake.transaction() as transaction:
        transaction.append("readings", [{"device": "meter", "name": "kwh", "ts": ts, "value": 1.0} for ts in times])
    with open_commits("site/lake") as commits:
        record_timezone(commits, "America/Chicago")


def run(command):
    return main([*command.split(), "--dir", "site/lake"])


def sum_days():
    with edgewater.open("site/lake", timezone="America/Chicago") as lake:
        days = lake.query("SELECT day(ts) AS day, sum(value) AS total FROM readings GROUP BY ALL").dicts()
    return {row["day"]: row["total"] for row in days}


@pytest.mark.parametrize(
    ("command", "totals"),
    [
        ("delete-readings meter", {7: 24, 9: 24}),
        ("correct-readings meter --name kwh --scale 2", {7: 24, 8: 46, 9: 24}),
    ],
)
def test_day_is_refused_with_yes_and_is_local_with_a_prompt(command, totals, monkeypatch, capsys):
    command = f"devices {command} --from {DAY} --to 2026-03-09"
    assert run(f"{command} --yes") == 1
    assert f"write --from {DAY}T00:00-06:00; for UTC, write --from {DAY}T00:00Z" in capsys.readouterr().err
    assert sum_days() == {7: 24, 8: 23, 9: 24}

    monkeypatch.setattr("sys.stdin", Terminal("yes\n"))
    assert run(command) == 0
    assert f"{LOCAL_START} to 2026-03-09 00:00-05:00." in capsys.readouterr().out
    assert sum_days() == totals


def test_discard_refuses_a_day_with_yes_and_otherwise_shows_its_local_start(capsys):
    assert run(f"dead-letters discard --since {DAY} --yes") == 1
    assert f"write --since {DAY}T00:00-06:00" in capsys.readouterr().err

    assert run(f"dead-letters discard --since {DAY}") == 0
    assert f"{LOCAL_START}." in capsys.readouterr().out


@pytest.mark.parametrize("command", ["list", "replay"])
def test_dead_letters_are_selected_from_local_midnight(command, monkeypatch):
    filters = []
    monkeypatch.setattr(search, "list_dead_letters", lambda _, selection, limit: filters.append(selection) or ([], 0))
    assert run(f"dead-letters {command} --since {DAY}") == 0
    assert filters[0].since == DAY_START


def test_rerun_starts_at_local_midnight(monkeypatch):
    starts = []

    def rerun_steps(lake, job, options):
        starts.append(options.since)
        return rerun.RerunOutcome(LetterChanges())

    monkeypatch.setattr(rerun, "rerun_steps", rerun_steps)
    Path("counts.py").write_text(JOB)
    assert run(f"jobs rerun counts.py --from {DAY}") == 0
    assert starts == [DAY_START]


def test_backtest_starts_at_local_midnight(monkeypatch):
    starts = []
    monkeypatch.setattr(backtest, "backtest_rules", lambda lake, rules, details, since, _: starts.append(since) or [])
    Path("rules.toml").write_text('[[alarms]]\nname = "high"\nreading = "kwh"\nabove = 5\nto = []\n')
    assert run(f"alarms test --config rules.toml --since {DAY}") == 0
    assert starts == [DAY_START]


@pytest.mark.parametrize(("options", "start"), [([], "2020-01-01 06:00"), (["--timezone", "UTC"], "2020-01-01 00:00")])
def test_snapshot_is_selected_at_local_midnight_unless_a_zone_is_given(options, start, capsys):
    assert main(["query", "SELECT 1", "--dir", "site/lake", "--at", "2020-01-01", *options]) == 1
    assert f"no snapshot yet at {start}" in capsys.readouterr().err


def test_logs_start_at_local_midnight(capsys):
    lines = {"before": DAY_START - timedelta(seconds=1), "after": DAY_START}
    Path("site/run").mkdir()
    Path("site/run/worker.log").write_text(
        "".join(f"{moment.astimezone():%Y-%m-%d %H:%M:%S},000 INFO {text}\n" for text, moment in lines.items())
    )
    assert main(["logs", "--dir", "site", "--since", DAY]) == 0
    assert [line.split()[-1] for line in capsys.readouterr().out.splitlines()] == ["after"]
