"""Test the status of a directory of `edgewater up` whose log has other users, or cannot tell."""

from pathlib import Path
from typing import Any

import pytest

from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_types import StatusReport
from stream_jobs.presence.tracker import PresenceRecord
from tests.support.fakes.status_topic import BRIDGE, WORKER, FakeCluster, FakeReader

OWN = {"bridge": BRIDGE, "worker": WORKER}


@pytest.fixture
def cluster(tmp_path: Path) -> FakeCluster:
    return FakeCluster(tmp_path)


def start_up(cluster: FakeCluster) -> list[Any]:
    return [cluster.start(name, stack_id="here", **fields) for name, fields in OWN.items()]


def report_beside_up(reader: FakeReader, *, is_running: bool = True, **more: Any) -> StatusReport:
    stamp = {"pid": 9, "at": reader.clock.time_us() / 1e6}
    services = [{"name": name, "pid": 9, "restarts": 0} for name in OWN]
    files = {name: stamp | fields | more for name, fields in OWN.items()}
    files["up"] = stamp | {"stack_id": "here", "services": services, "state": "running" if is_running else "stopped"}
    return build_status_report(reader.observe(files, dict.fromkeys(files, is_running)), None)


def get_pids(report: StatusReport) -> dict[str, int | None]:
    return {process["name"]: process["pid"] for process in report["processes"]}


def test_lone_up_is_reported_from_its_files_whatever_its_earlier_records_say(cluster: FakeCluster) -> None:
    for killed in (*start_up(cluster), cluster.start("worker-2", stack_id="here", **WORKER | {"job": "removed"})):
        killed.runs = False
    start_up(cluster)
    reader = cluster.add_reader()
    for is_connected in (True, False):
        reader.is_connected = is_connected
        cluster.run(20)
        report = report_beside_up(reader)
        assert (get_pids(report), report["conditions"]) == ({"up": 9, "bridge": 9, "worker": 9}, [])


def test_up_that_may_not_publish_has_one_note(cluster: FakeCluster) -> None:
    report = report_beside_up(cluster.add_reader(), sharing_problem="not authorized")
    (note,) = report["conditions"]
    assert (note["level"], note["text"].endswith("not authorized")) == ("note", True)


def test_services_of_up_keep_their_names_beside_older_namesakes(cluster: FakeCluster) -> None:
    cluster.start("worker", **WORKER)
    cluster.run(2)
    start_up(cluster)
    report = report_beside_up(cluster.add_reader())
    assert (get_pids(report), report["problems"]) == ({"up": 9, "bridge": 9, "worker": 9, "worker~2": 1}, [])


def test_up_lists_the_devices_of_a_second_bridge_and_tells_when_it_cannot(cluster: FakeCluster) -> None:
    start_up(cluster)
    second = cluster.start("bridge-2", **BRIDGE)
    second.list_devices([PresenceRecord("pump", round(second.now_s * 1e6), 1, 1000)])
    reader = cluster.add_reader()
    assert [(one["device"], one["part"]) for one in report_beside_up(reader)["devices"]["devices"]] == [
        ("pump", "bridge-2")
    ]

    reader.is_connected = False
    cluster.run(20)
    assert "services on other machines is unknown" in report_beside_up(reader)["problems"][0]


def test_stopped_up_gives_way_to_the_services_that_replace_it(cluster: FakeCluster) -> None:
    for service in start_up(cluster):
        service.stop()
    reader = cluster.add_reader()
    assert "`edgewater up` was stopped" in report_beside_up(reader, is_running=False)["problems"][0]

    cluster.run(2)
    for name, fields in OWN.items():
        cluster.start(name, **fields)
    cluster.run(2)
    report = report_beside_up(reader, is_running=False)
    assert (get_pids(report), report["problems"], report["stack"]) == ({"bridge": 1, "worker": 1}, [], None)


def test_namesake_that_saw_a_device_long_ago_does_not_make_it_silent(cluster: FakeCluster) -> None:
    here, there = (cluster.start("mapping", durable_rows=0) for _ in range(2))
    now_us = round(cluster.now_s * 1e6)
    here.list_devices([PresenceRecord("door", now_us, 1, 1000)])
    there.list_devices([PresenceRecord("door", now_us - 60_000_000, 1, 1000, silent=True)])
    assert [device["silent"] for device in cluster.add_reader().report()["devices"]["devices"]] == [False]
