"""From the dead letters in a real lake to the warnings of `status`, and to the effect of the commands in them."""

import re
import shlex
from dataclasses import replace

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import ManualClock, SystemClock, read_utc
from edgewater_server.console.access.overview import build_limited_overview
from edgewater_server.console.monitoring.overview import build_overview
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.problem_list import list_all_problems
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_text import StatusRenderer
from lake.commits import open_commits
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.schema import DEAD_LETTERS
from stream_jobs.worker.reporting.dead_letter_counter import DeadLetterCounter
from tests.unit.edgewater_server.status.test_warnings import observed

DAY_S = 86_400
METERS = {"reason": "mapping meters: no field serial", "topic": "meters/a", "offset": 1}
PARTIAL = METERS | {"reason": "part of a message of mapping meters: a value is too long"}
STEP = {"reason": "KeyError: 'goods'", "job": "runs", "device": "press", "topic": LOG_BATCHES, "offset": 2}
BATCH = {"reason": "body of version 9", "device": "press", "topic": LOG_BATCHES, "offset": 3}
IMPORTED = {"reason": "no time", "device": "press", "topic": "old.csv:7"}
JUNK = {"reason": "no header", "topic": "edgewater/v1/data/x", "offset": 4}


class Site:
    def __init__(self, lake):
        self.lake = lake
        self.watch = DeadLetterCounter(lake)

    def write(self, *letters):
        rows = [{"received_at": read_utc(self.lake.clock), **letter} for letter in letters]
        self.lake.write({"dead_letters": pa.Table.from_pylist(rows, schema=DEAD_LETTERS)}, [])

    def observe(self, **services) -> StackObservation:
        self.watch.check()
        worker = {"kind": "worker", "stored_dead_letters": self.watch.counts}
        return replace(observed(worker=worker, **services), directory="edgewater-data")

    def report(self, **services):
        return build_status_report(self.observe(**services), None)

    def list_levels(self, **services):
        return {(entry["kind"], entry["name"]): entry["level"] for entry in self.report(**services)["conditions"]}


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    clock = ManualClock(SystemClock().time_us())
    with open_commits(tmp_path / "edgewater-data" / "lake", create=True, clock=clock) as lake:
        yield Site(lake)


def list_commands(warning):
    return re.findall(r"`edgewater (.*?)`", warning["text"])


def mapping_service(**counters):
    return {"kind": "mapping", "mappings": [{"mapping": "meters", **counters}, {"mapping": "x", "messages": 10**6}]}


def test_letters_give_one_warning_for_each_source_but_no_problem_and_no_alert(site):
    assert "all is well" in StatusRenderer(site.report()).render()
    site.write(METERS, METERS, PARTIAL, STEP, BATCH, IMPORTED)

    observation = site.observe()
    report = build_status_report(observation, None)
    assert sorted(warning["text"].partition(";")[0] for warning in report["warnings"]) == [
        "2 dead letters of the last 7 days came from no job or mapping",
        "job runs has 1 dead letter of the last 7 days",
        "mapping meters has 3 dead letters of the last 7 days",
    ]
    assert report["ok"]
    assert "all is well" not in StatusRenderer(report).render()
    assert list_all_problems(observation, report, with_devices=True).problems == ()


def test_each_printed_discard_ends_its_own_warning_and_no_other(site):
    site.write(METERS, PARTIAL, STEP, BATCH, IMPORTED, JUNK)
    warnings = site.report()["warnings"]
    assert len(warnings) == 3

    while warnings:
        assert main([*shlex.split(list_commands(warnings.pop())[1]), "--yes"]) == 0
        assert site.report()["warnings"] == warnings


def test_letters_age_into_a_note_without_another_query(site, monkeypatch):
    site.write(STEP, STEP | {"received_at": None})
    site.lake.clock.advance(3 * DAY_S)
    site.write(STEP)
    assert "has 2 dead letters of the last 7 days (and 1 older)" in site.report()["warnings"][0]["text"]

    monkeypatch.setattr(InternalSnapshot, "query", lambda *_: pytest.fail("the table has not changed"))
    site.lake.write({"other": pa.table({"value": [1]})}, [])
    site.lake.clock.advance(7 * DAY_S - 60)
    assert "has 1 dead letter of the last 7 days (and 2 older)" in site.report()["warnings"][0]["text"]

    site.lake.clock.advance(3660)
    report = site.report()
    assert report["notes"][0]["text"].startswith("job runs has 3 dead letters older than 7 days")
    assert "all is well" in StatusRenderer(report).render()


@pytest.mark.parametrize(
    ("counters", "level"),
    [
        ({"messages": 202, "dead_letters": 2}, "note"),
        ({"messages": 201, "dead_letters": 2}, "warning"),
        ({"messages": 1000, "dead_letters": 2, "redelivered": 998}, "warning"),
        ({"messages": 1000, "dead_letters": 2, "ignored": 998}, "warning"),
        ({"messages": 1000, "dead_letters": 2, "dead_letters_dropped": 998}, "warning"),
        ({"messages": 0}, "warning"),
    ],
)
def test_mapping_needs_100_accepted_messages_for_each_letter_to_get_a_note(site, counters, level):
    site.write(METERS, METERS)
    assert site.list_levels(mapping=mapping_service(**counters)) == {("mapping", "meters"): level}


@pytest.mark.parametrize(
    ("letter", "level", "verb"),
    [(JUNK, "note", "list"), (IMPORTED, "warning", "list"), (BATCH, "warning", "replay"), (STEP, "warning", "replay")],
)
def test_busy_bridge_excuses_only_junk_and_a_replay_is_advised_only_where_it_can_help(site, letter, level, verb):
    site.write(letter)
    (condition,) = site.report(bridge={"kind": "bridge", "durable_batches": 100})["conditions"]
    assert (condition["level"], list_commands(condition)[0].split()[1]) == (level, verb)


def test_worker_with_the_newest_count_decides(site):
    site.write(STEP)
    site.watch.check()
    outdated = {"kind": "worker", "stored_dead_letters": site.watch.counts}
    site.write(STEP)

    (warning,) = site.report(a=outdated, z=outdated)["warnings"]
    assert "has 2 dead letters" in warning["text"]


@pytest.mark.parametrize(
    ("directory", "up", "dir_option", "file_options"),
    [
        ("edgewater-data", {"settings_file": "edgewater.toml", "is_default_project": True}, "", ""),
        ("edgewater-data", {"settings_file": "b.toml"}, "", " --config b.toml"),
        ("site 7", {"settings_file": "edgewater.toml"}, " --dir 'site 7'", " --config edgewater.toml"),
        (
            "/p/data",
            {"settings_file": "/p/e.toml", "is_default_project": True},
            " --dir /p/data",
            " --config /p/e.toml",
        ),
        ("edgewater-data", {"unlisted_job_files": ["/p/runs.py"]}, "", " --jobs /p/runs.py"),
    ],
)
def test_commands_have_the_options_that_lead_to_the_stack(site, tmp_path, directory, up, dir_option, file_options):
    site.write(STEP)
    if "settings_file" in up:
        up = up | {"settings_file": str(tmp_path / up["settings_file"])}
    refusal = {"level": "warning", "kind": "export", "name": "erp", "text": "run `edgewater alarms resend erp`"}
    observation = replace(site.observe(up=up, alarms={"notices": [refusal]}), directory=directory)

    export, letters = build_status_report(observation, None)["warnings"]
    assert list_commands(export) == [f"alarms resend erp{dir_option}"]
    assert list_commands(letters) == [
        f"dead-letters replay --job runs{dir_option}{file_options}",
        f"dead-letters discard --job runs{dir_option}",
    ]


def test_further_host_names_the_paths_of_the_first(site, monkeypatch):
    site.write(STEP)
    monkeypatch.setattr(StackObservation, "up_name", "up.b")
    first = {"directory": "/a/data", "settings_file": "/a/e.toml", "is_default_project": True}

    (warning,) = site.report(up=first)["warnings"]
    assert "; on the first host, fix" in warning["text"]
    assert list_commands(warning)[0] == "dead-letters replay --job runs --dir /a/data --config /a/e.toml"


def test_limited_viewer_sees_the_same_overview_with_and_without_letters(site):
    def view():
        return build_limited_overview(build_overview(site.report()) | {"delays": []}, [], [])

    before = view()
    site.write(METERS, STEP)
    assert view() == before
