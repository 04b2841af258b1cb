"""Replay dead letters with one version of Edgewater, and count what is stored afterwards. See `behaviour_probes.py`."""

from pathlib import Path

import pyarrow as pa

import lake
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.loader import load_job
from tests.compatibility.releases.behaviour_probes import Outcomes, Version
from tests.support.data.keyed_steps import FIRST, StepHarness, catch_up

_SETTINGS = '[project]\nfiles = ["meter.py"]\n[[mappings]]\nname = "meters"\ntopic = "meters/+"\ndevice = "{1}"\n'
_JOB = 'from edgewater import Job\njob = Job("meter")\n'
_STATELESS_STEP = """
@job.step(stream="readings", table="results")
def copy(rows):
    return rows.select(["ts", "device", "value"])
"""
_KEYED_STEP = """
@job.step(stream="readings", table="results", key="device", state={})
def ratio(row, state):
    return {"ratio": 10 / (row["value"] - OFFSET)}
"""


def _create_site(site: Path, step: str, keys: str = "") -> StepHarness:
    site.mkdir()
    (site / "edgewater.toml").write_text(_SETTINGS + keys)
    (site / "meter.py").write_text(_JOB + step)
    return StepHarness(site / "edgewater-data" / "lake", now=60)


def _reject_message(site: Path, keys: str) -> None:
    letter = {
        "payload": b'{"kwh": 1, "at": "02.01.2026 03:00"}',
        "reason": "mapping meters: no device",
        "topic": "meters/a",
        "partition": pa.scalar(0, pa.int32()),
        "offset": 0,
        "received_at": FIRST,
    }
    with _create_site(site, _STATELESS_STEP, keys).lake as commits:
        register_job(commits, load_job(site / "meter.py"))
        commits.write({"dead_letters": pa.Table.from_pylist([letter])})


def _fail_row_and_break_another(site: Path) -> None:
    harness = _create_site(site, _KEYED_STEP.replace("OFFSET", "0"))
    with harness.lake:
        engine = harness.start(load_job(site / "meter.py"))
        harness.send(0, value=0.0)
        harness.send(1, value=1.0)
        catch_up(engine)
    (site / "meter.py").write_text(_JOB + _KEYED_STEP.replace("OFFSET", "1"))


def _replay(version: Version, site: Path, options: str, table: str, column: str = "value") -> str:
    result = version.run_command(f"dead-letters replay {options}", site)
    with lake.open(site / "edgewater-data") as here:
        values = here.query(f"FROM {table}").arrow()[column].to_pylist() if table in here.snapshot().tables else []
    return f"exit {result.returncode}, {values}"


def probe_replays(version: Version, folder: Path) -> Outcomes:
    _reject_message(folder / "time", 'time = "at"\n')
    _reject_message(folder / "steps", 'fields = ["kwh"]\n')
    _fail_row_and_break_another(folder / "loss")
    return {
        "unreadable time": _replay(version, folder / "time", "--all", "readings"),
        "step of the project": _replay(version, folder / "steps", "--all", "results"),
        "newly failing row": _replay(version, folder / "loss", "--job meter --jobs meter.py", "results", "ratio"),
    }
