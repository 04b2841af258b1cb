"""The hashes that jobs store about their queries stay as the release 1c86a67c computed them.

Another fingerprint recomputes a table, and another shape can pause one that has frozen results. `plans.jsonl` has the
queries of the model test in tests/property/derived, and queries whose words look like columns, tables or macros.
Never record an existing line again.
"""

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import edgewater
from lake.commits import open_commits
from lake.derived.planner import plan_in_snapshot
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.final_definitions import plan_final_table

GOLDEN = Path(__file__).parent / "derived" / "plans.jsonl"
ZONES = ("UTC", "Europe/Vienna")
CORRECTED = (
    "series: lifetime total",
    "series: daily counter",
    "series: counter_increase",
    "bounded: counter with a tolerance",
)
"""The release stored wrong results for these queries, so they have another fingerprint, but the same other hashes."""


def read_cases() -> list[dict[str, Any]]:
    return [json.loads(line) for line in GOLDEN.read_text().splitlines()]


def create_lake(folder: Path, cases: list[dict[str, Any]]) -> None:
    time = datetime(2026, 1, 1, tzinfo=UTC)
    common = {"ts": time, "device": "d1", "received_at": time}
    reading = {**common, "function": "f", "epoch": 1, "value": 1.0}
    with edgewater.open(folder, create=True) as lake, lake.transaction() as change:
        change.append("readings", [{**reading, "name": name, "seq": len(name)} for name in ("heat", "row", "power")])
        change.append("doors", [{**common, "value": 1.0, "row": 1, "unset_clock": True}])
        change.append("sites", [{"device": "d1", "site": "north"}])

    job = edgewater.Job("views")
    for case in cases:
        for name, query in case.get("views", {}).items():
            job.sql(name, query)
    with open_commits(folder) as commits:
        register_job(commits, job)


def compute_hashes(snapshot: InternalSnapshot, case: dict[str, Any], timezone: str) -> str:
    """Return the fingerprint, shape, windows and carry of a line's query."""
    if case.get("is_final"):
        entry = CatalogEntry(name="result", job="job", job_name="job", kind="final", query=case["sql"])
        final = plan_final_table(snapshot, entry.with_timezone(timezone))
        plan, shape = final.plan, final.shape
    else:
        plan = plan_in_snapshot(snapshot, "result", case["sql"], timezone)
        shape = plan.shape
    return f"{plan.fingerprint} {shape} {plan.windows} {plan.carry}"


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InternalSnapshot]:
    folder = tmp_path_factory.mktemp("plans") / "lake"
    create_lake(folder, read_cases())
    with open_commits(folder) as commits:
        yield commits.snapshot()


@pytest.mark.parametrize("timezone", ZONES)
def test_plans_have_the_hashes_that_the_release_stored(snapshot: InternalSnapshot, timezone: str) -> None:
    cases = read_cases()
    recorded = {case["name"]: case[timezone].split() for case in cases}
    computed = {case["name"]: compute_hashes(snapshot, case, timezone).split() for case in cases}

    assert len(recorded) > 100
    for name in CORRECTED:
        assert computed[name].pop(0) != recorded[name].pop(0)
    assert computed == recorded
