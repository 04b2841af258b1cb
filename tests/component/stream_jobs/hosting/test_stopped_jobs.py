"""A job whose Python steps nothing runs is stopped, and one that runs anywhere or is loading is not."""

from types import SimpleNamespace
from typing import Any

import pytest

from edgewater_server.status.job_summary import list_jobs
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from stream_jobs.hosting.stopped_jobs import StoppedJobWatch
from tests.support.data.statuses import parse_statuses

NOW_S = 1_700_000_000.0


@pytest.mark.parametrize(
    ("group", "worker", "states"),
    [
        pytest.param("", {"job": "other"}, ["stopped"], id="nowhere"),
        pytest.param("edgewater-first_name", {"job": "other"}, [], id="batch steps on another machine"),
        pytest.param("edgewater-first_name.steps", {"job": "other"}, [], id="stateful steps on another machine"),
        pytest.param("", {"job": "plant"}, ["working"], id="just started"),
        pytest.param("", None, [], id="still loading"),
    ],
)
def test_job_is_stopped_only_without_any_process(group: str, worker: dict[str, str] | None, states: list[str]) -> None:
    log: Any = SimpleNamespace(has_members=lambda name: name == group, close=lambda: None)
    watch = StoppedJobWatch(lambda: {"first_name": "plant"}, "", lambda: log)
    watch.check()

    services = [{"name": name, "pid": 1, "restarts": 0} for name in ("worker", "worker-file")]
    files = {
        "up": {"services": services},
        "worker": {"job": "readings", "notices": watch.notices},
        "worker-file": worker,
    }
    statuses = parse_statuses(
        {
            name: {"kind": name.partition("-")[0], "pid": 1, "at": NOW_S, **fields}
            for name, fields in files.items()
            if fields
        }
    )
    report = build_status_report(StackObservation("data", NOW_S, statuses, dict.fromkeys(statuses, True), {}, {}), None)

    assert [job.state for job in list_jobs(report) if job.name == "plant"] == states
    assert len(report["warnings"]) == states.count("stopped")
