"""A delay of a user's job does not affect the pages that show only readings."""

import os
from typing import Any

import pytest

from edgewater.status.jobs import STOPPED_JOB
from edgewater_server.console.monitoring.delays import affects_job, list_delays, list_job_delays
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from tests.support.data.statuses import parse_statuses

EARLIER_PID = os.getpid() + 1
FAILING = [{"step": "ratio", "batches": 0, "last_error": "ZeroDivisionError"}]


@pytest.mark.parametrize(
    ("name", "fields", "only_results"),
    [
        ("worker-energy", {"pid": EARLIER_PID}, True),
        ("elsewhere", {"job": "energy", "failing": FAILING}, True),
        ("worker", {"pid": EARLIER_PID}, False),
        ("worker-2", {"job": "readings", "waiting_for": "the lake"}, False),
    ],
)
def test_only_a_worker_of_the_default_job_delays_readings(
    name: str, fields: dict[str, Any], only_results: bool
) -> None:
    running = {"at": 1000.0, "pid": os.getpid(), "ready": True, "kind": "worker"}
    files = dict.fromkeys(("worker", "worker-energy"), running)
    services = [{"name": service, "pid": os.getpid(), "restarts": 0} for service in files]
    files |= {"up": running | {"kind": "up", "state": "running", "services": services}, name: running | fields}
    observation = StackObservation("data", 1000.0, parse_statuses(files), dict.fromkeys(files, True), {}, {})

    (delay,) = list_delays(build_status_report(observation, None), observation)
    assert delay.get("only_results", False) == only_results


@pytest.mark.parametrize("fields", [{"job": "energy", "failing": FAILING}, {"pid": EARLIER_PID}])
def test_job_that_fails_or_has_not_loaded_its_file_delays_no_other_job(fields: dict[str, Any]) -> None:
    running = {"at": 1000.0, "pid": os.getpid(), "ready": True, "kind": "worker"}
    files = {"worker-a": running | fields, "worker-b": running | {"job": "oee"}}
    services = [{"name": service, "pid": os.getpid(), "restarts": 0} for service in files]
    files["up"] = running | {"kind": "up", "state": "running", "services": services}
    observation = StackObservation("data", 1000.0, parse_statuses(files), dict.fromkeys(files, True), {}, {})
    report = build_status_report(observation, None)

    (delay,) = list_job_delays(report, list_delays(report, observation))
    assert affects_job(delay, "energy")
    assert not affects_job(delay, "oee")


def test_stopped_job_delays_only_its_own_results() -> None:
    report: Any = {"warnings": [{"kind": STOPPED_JOB, "job": "energy"}, {"kind": "reading", "job": "oee"}]}
    (delay,) = list_job_delays(report, [])
    assert affects_job(delay, "energy")
    assert not affects_job(delay, "oee")


def describe_mapping(**fields: Any) -> dict[str, Any]:
    return {"kind": "mapping", "mappings": [{"mapping": "meters", **fields}]}


REFUSED = {"address": "10.0.0.7", "device": "oven", "reason": "wrong password", "count": 9, "revoked": False}
TABLE = {"table": "days", "job": "energy", "job_id": "1", "kind": "stored", "refresh": "", "queries_see": ""}


@pytest.mark.parametrize(
    ("fields", "is_delay"),
    [
        (describe_mapping(message_problems={"any-cause": "has a time or a number that cannot be read"}), False),
        (describe_mapping() | {"config_error": "line 3 is no TOML"}, False),
        ({"kind": "mqtt", "refused_clients": [REFUSED]}, False),
        ({"kind": "engine", "tables": [TABLE | {"problem": "", "notes": "keeps its zone, and misses rows"}]}, False),
        (describe_mapping(problem="is shut out"), True),
        (describe_mapping(problem="is shut out", message_problems={"any-cause": "has a wrong clock"}), True),
    ],
)
def test_problem_is_a_delay_unless_its_source_marks_it_as_harmless(fields: dict[str, Any], is_delay: bool) -> None:
    running = {"at": 1000.0, "pid": os.getpid(), "ready": True}
    services = [{"name": "part", "pid": os.getpid(), "restarts": 0}]
    files = {"part": running | fields, "up": running | {"kind": "up", "state": "running", "services": services}}
    observation = StackObservation("data", 1000.0, parse_statuses(files), dict.fromkeys(files, True), {}, {})
    report = build_status_report(observation, None)

    assert [condition for condition in report["conditions"] if condition["part"] == "part"]
    assert len(list_delays(report, observation)) == is_delay
