"""Tests that `dead-letters replay --job` and `--mapping` need nothing else in a project, and repair with care."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.protocol.dead_letter_records import encode_dead_letter
from edgewater.protocol.dedup import PartitionDedup
from stream_jobs.engine.management import rename_job
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.append_buffer import AppendBuffer
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.loader import load_job
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.cases import as_extended
from tests.support.data.keyed_steps import StepHarness, catch_up
from tests.support.fakes.worker_fakes import ALL_MINE, NOW_US, readings_message, records_of

FUNCTIONS = "import a_module_of_the_device\nfrom edgewater import every\n@every(1)\ndef read(): ...\n"
BATCH_STEP = """
from edgewater import Job
job = Job("meter")

@job.step(stream="readings", table="results", {options})
def copy(rows):
    return rows.select(["ts", "device", "{column}"])
"""
KEYED_STEP = """
from edgewater import Job
job = Job("meter")

@job.step(stream="readings", table="results", key="{key}", state={{}})
def ratio(row, state):
    value = row["value"]
    return {{"ratio": {ratio}}}
"""
MAPPING = '[[mappings]]\nname = "meters"\ntopic = "meters/+"\ndevice = "{1}"\n'


class Project(StepHarness):
    """A project in the current folder, whose job is in a file with another name."""

    def __init__(self, folder, capsys):
        super().__init__(folder / "edgewater-data" / "lake", now=60)
        self._capsys = capsys
        Path("device.py").write_text(FUNCTIONS)
        Path("steps.py").write_text(BATCH_STEP.format(options="", column="value"))
        self.configure(MAPPING)

    def configure(self, mappings, files=("device.py", "steps.py")):
        Path("edgewater.toml").write_text(f"[project]\nfiles = {json.dumps(files)}\n{mappings}")

    def save(self, source):
        Path("steps.py").write_text(source)
        return load_job("steps.py")

    def feed(self, job, *values):
        engine = self.start(job)
        self.commit([row for minute, value in enumerate(values) for row in self.make_rows(minute, value=value)])
        catch_up(engine)

    def land(self, job, messages):
        dedups = {0: PartitionDedup(0, ALL_MINE)}
        records = {0: records_of(0, messages)}
        self.lake.write(process_micro_batch(job, dedups, records, PhaseTimer(), AppendBuffer(self.lake.check)).appends)

    def reject(self, *reasons, payload=b'{"kwh": 1}'):
        letters = [encode_dead_letter(payload, topic="meters/a", reason=reason, time_us=NOW_US) for reason in reasons]
        self.land(default_job, letters)

    def run(self, command, status=0):
        self.lake.close()  # Otherwise the command would wait for this process to publish its transaction.
        actual = main(command.split())
        output = "".join(self._capsys.readouterr())
        assert actual == status, output
        return output

    def count(self, table):
        return self.column(f"SELECT count(*) FROM {table}")[0]


@pytest.fixture
def project(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)
    return Project(tmp_path, capsys)


def test_job_option_finds_the_file_of_a_stateless_step(project):
    project.land(project.save(BATCH_STEP.format(options="", column="valeu")), [readings_message("pi", 1)])
    project.save(BATCH_STEP.format(options="", column="value"))

    for _ in range(2):
        project.run("dead-letters replay --job meter")
        assert (project.count("results"), project.count("dead_letters")) == (3, 0)


@pytest.mark.parametrize(
    ("broken", "fixed"),
    [
        [BATCH_STEP.format(options="stored=True", column=column) for column in ("valeu", "value")],
        [KEYED_STEP.format(key="device", ratio=ratio) for ratio in ("valeu", "value")],
    ],
    ids=["stored", "keyed"],
)
def test_job_option_finds_the_file_of_a_renamed_job_that_reads_the_lake(project, broken, fixed):
    project.feed(project.save(broken), 1.0, 2.0)
    rename_job(project.lake, "meter", "gauge")
    project.save(fixed.replace("meter", "gauge"))

    for _ in range(2):
        project.run("dead-letters replay --job gauge")
        assert (project.count("results"), project.count("dead_letters")) == (2, 0)


@pytest.mark.parametrize("config", ["", "--jobs extra.py", *as_extended("--config mappings.toml")])
def test_rows_of_a_mapping_reach_the_stateless_steps_of_the_project(project, config):
    Path("mappings.toml").write_text(MAPPING)
    Path("extra.py").write_text(Path("steps.py").read_text().replace("meter", "extra").replace("results", "extras"))
    register_job(project.lake, load_job("steps.py"))
    project.reject("mapping meters: no device", "mapping plugs: no device")

    for _ in range(2):
        project.run(f"dead-letters replay --mapping meters {config}")
        assert (project.count("readings"), project.count("results")) == (1, 1)
        assert project.column("SELECT reason FROM dead_letters") == ["mapping plugs: no device"]


def test_broken_file_stops_a_replay_only_if_it_may_hold_a_needed_job(project):
    register_job(project.lake, load_job("steps.py"))
    project.reject("mapping meters: no device")
    Path("broken.py").write_text("def (")

    project.configure(MAPPING, ["broken.py"])
    assert "broken.py:1: SyntaxError" in project.run("dead-letters replay --mapping meters", status=1)
    assert project.count("dead_letters") == 1

    project.configure(MAPPING, ["broken.py", "steps.py"])
    project.run("dead-letters replay --mapping meters")
    assert (project.count("results"), project.count("dead_letters")) == (1, 0)


def test_other_option_discards_only_what_no_job_or_mapping_rejected(project):
    project.land(project.save(BATCH_STEP.format(options="", column="valeu")), [readings_message("pi", 1)])
    project.reject("mapping meters: x", "not a batch")

    assert "discarded 1 dead letter" in project.run("dead-letters discard --other --yes")
    assert "not a batch" not in project.column("SELECT reason FROM dead_letters")


def test_mapping_option_discards_whole_partial_and_refused_messages_of_only_that_mapping(project):
    others = ["mapping meters_2: x", "mapping metersX1: x", "mapping plugs: mapping meters_1: x"]
    project.reject(
        "mapping meters_1: x", "part of a message of mapping meters_1: x", "refused by mapping meters_1: x", *others
    )

    assert len(project.run("dead-letters list --mapping meters_1 --json").splitlines()) == 3
    assert "discarded 3 dead letters" in project.run("dead-letters discard --mapping meters_1 --yes")
    assert set(project.column("SELECT reason FROM dead_letters")) == set(others)


@pytest.mark.parametrize(
    "payload",
    [
        b'{"kwh": 1, "at": "02.01.2026 03:00"}',
        b'[{"kwh": 1, "at": "2026-01-02T03:00Z"}, {"kwh": 2}]',
        *as_extended(b'{"kwh": 1}'),
    ],
)
def test_letter_with_an_unreadable_time_stays(project, payload):
    project.reject("mapping meters: no device", payload=payload)
    project.configure(MAPPING + 'time = "at"\n')

    for option in ("--dry-run", ""):
        assert "`time_format`" in project.run(f"dead-letters replay --mapping meters {option}", status=1)
    assert (project.count("readings"), project.column("SELECT payload FROM dead_letters")) == (0, [payload])


@pytest.mark.parametrize(
    ("keys", "time"),
    [
        ('time = "at"\ntime_format = "%d.%m.%Y %H:%M"\n', datetime(2026, 1, 2, 3, tzinfo=UTC)),
        ("", datetime.fromtimestamp(NOW_US / 1e6, UTC)),
    ],
)
def test_both_remedies_for_an_unreadable_time_store_the_row(project, keys, time):
    project.reject("mapping meters: no device", payload=b'{"kwh": 1, "at": "02.01.2026 03:00"}')
    project.configure(MAPPING + 'time = "at"\n')
    Path("copy.toml").write_text(Path("edgewater.toml").read_text().replace('time = "at"\n', keys))

    project.run("dead-letters replay --mapping meters --config copy.toml")
    assert (project.column("SELECT ts FROM readings"), project.count("dead_letters")) == ([time], 0)


@pytest.mark.parametrize("key", ["device", "name"])
def test_replay_that_would_cost_results_changes_nothing_until_the_failures_are_accepted(project, key):
    project.feed(project.save(KEYED_STEP.format(key="device", ratio="10 / value")), 0.0, 1.0, 2.0)
    catalog = project.lake.snapshot().catalog
    project.save(KEYED_STEP.format(key=key, ratio="10 / (value - 1)"))

    assert "would be refused" in project.run("dead-letters replay --job meter --dry-run", status=1)
    output = project.run("dead-letters replay --job meter", status=1)
    assert "ZeroDivisionError" in output
    assert "add --accept-failures" in output
    assert project.column("SELECT ratio FROM results ORDER BY row_ts") == [10, 5]
    assert project.lake.snapshot().catalog == catalog
    assert not list(Path().rglob("*.notes"))

    project.run("dead-letters replay --job meter --accept-failures", status=1)
    assert project.column("SELECT ratio FROM results ORDER BY row_ts") == [-10, 10]
    assert project.count("dead_letters") == 1


def test_load_names_only_the_steps_that_have_results_from_the_table(project):
    Path("prices.csv").write_text("device,price\na,2\n")
    source = KEYED_STEP.format(key="device", ratio="value")
    source += """
job.sql("priced", "SELECT ts, device, value * price AS value FROM readings JOIN prices USING (device)")

@job.step(stream="priced", table="bills", key="device", state={})
def bill(row, state):
    return {"amount": row["value"]}
"""
    job = project.save(source)
    register_job(project.lake, job)
    assert "recompute" not in project.run("lake load prices prices.csv")
    project.feed(job, 1.0)

    notes = project.run("lake load prices prices.csv --replace").splitlines()[1:]
    assert len(notes) == 1
    assert "job meter will recompute past results in bills with the step's current code" in notes[0]
    assert "recompute" not in project.run("lake load others prices.csv")
