"""Test what the readers of the status make of the topic `edgewater.status`."""

from collections import defaultdict
from pathlib import Path

import msgspec
import pytest

from edgewater.protocol.health_reports import make_report
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.silence import ingest_status
from edgewater_server.alarms.silence.ingest_status import (
    IngestStatus,
    identify_ingest_processes,
    list_disconnected_services,
)
from edgewater_server.alarms.silence.no_data_rules import NoDataEvaluator
from edgewater_server.status.device_stats import read_presence_list
from edgewater_server.status.report import build_status_report
from stream_jobs.presence.expectations import Expectations
from stream_jobs.presence.tracker import PresenceRecord
from stream_jobs.shared_status import records
from tests.support.fakes.status_topic import BRIDGE, WORKER, FakeCluster, FakeReader, FakeService

HOUR_S = 3600
MAPPING = {"kind": "mapping", "durable_rows": 0, "ready": True, "mappings": [{"mapping": "zigbee"}]}


@pytest.fixture
def cluster(tmp_path: Path) -> FakeCluster:
    cluster = FakeCluster(tmp_path)
    cluster.start("worker", **WORKER)
    return cluster


def seen_now(service: FakeService, name: str = "pump", **more: object) -> PresenceRecord:
    return msgspec.structs.replace(PresenceRecord(name, round(service.now_s * 1e6), 1, 1000), **more)


def read_for_alarms(reader: FakeReader) -> IngestStatus:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ingest_status, "observe_stack", lambda _: reader.observe())
        return ingest_status.read_ingest_status(Path(), needs_devices=True)


@pytest.mark.parametrize("reader_skew_s", [0, HOUR_S, -HOUR_S])
@pytest.mark.parametrize("service_skew_s", [0, HOUR_S, -HOUR_S])
def test_health_and_times_do_not_depend_on_the_clocks(
    cluster: FakeCluster, reader_skew_s: float, service_skew_s: float
) -> None:
    bridge = cluster.start("bridge", service_skew_s, **BRIDGE)
    bridge.list_devices([seen_now(bridge)])
    seen_s = cluster.now_s
    cluster.run(60)
    reader = cluster.add_reader(reader_skew_s)
    report = reader.report()
    assert report["problems"] == []
    assert report["at"] - report["devices"]["devices"][0]["seen_at"] == pytest.approx(cluster.now_s - seen_s, abs=1)
    bridge.runs = False
    cluster.run(12)
    assert reader.get_states() == {"bridge": "down", "worker": "running"}


@pytest.mark.parametrize("reader_skew_s", [0, HOUR_S, -HOUR_S])
def test_cluster_whose_services_were_all_just_killed_is_not_healthy(tmp_path: Path, reader_skew_s: float) -> None:
    cluster = FakeCluster(tmp_path)
    cluster.start("worker", **WORKER).runs = cluster.start("bridge", **BRIDGE).runs = False
    assert cluster.add_reader(reader_skew_s).get_states() == {"bridge": "down", "worker": "down"}


def test_service_whose_main_loop_hangs_is_stale(cluster: FakeCluster) -> None:
    cluster.start("bridge", **BRIDGE, at=cluster.now_s)
    reader = cluster.add_reader()
    cluster.run(8)
    assert reader.get_states()["bridge"] == "running"
    cluster.run(8)
    assert reader.get_states()["bridge"] == "stale"


def test_late_reader_finds_a_service_that_died_hours_ago_in_few_records(cluster: FakeCluster) -> None:
    cluster.start("bridge", **BRIDGE)
    cluster.start("alarms").runs = False
    cluster.run(5 * HOUR_S, step_s=10)
    reader = cluster.add_reader()
    (problem,) = reader.report()["problems"]
    assert problem.startswith("alarms is down: it was last heard from box 5 h 0 min ago")
    assert reader.records_read < len(cluster.partitions[records.LIVE]) / 10
    cluster.run(19 * HOUR_S, step_s=600)
    assert reader.report()["ok"]


def test_killed_service_is_down_until_it_restarts_or_is_forgotten(cluster: FakeCluster) -> None:
    cluster.start("bridge", **BRIDGE)
    gateway, alarms = cluster.start("gateway"), cluster.start("alarms")
    gateway.runs = alarms.runs = False
    reader = cluster.add_reader()
    cluster.run(12)
    assert len(reader.report()["problems"]) == 2
    cluster.start("gateway")
    cluster.append(records.ROSTER, records.encode_record(records.StatusRecord(1, records.FORGET, "", alarms.instance)))
    cluster.run(2)
    expected = {"bridge": "running", "gateway": "running", "worker": "running"}
    assert reader.get_states() == cluster.add_reader().get_states() == expected


def test_killed_replica_is_down_for_a_quarter_of_an_hour_and_a_stopped_one_is_no_problem(cluster: FakeCluster) -> None:
    cluster.start("bridge", **BRIDGE)
    killed, stopped = cluster.start("worker-a", **WORKER), cluster.start("worker-b", **WORKER)
    other_job = cluster.start("worker-c", **WORKER | {"job": "other"})
    reader = cluster.add_reader()
    killed.runs = other_job.runs = False
    stopped.stop()
    cluster.run(14 * 60, step_s=60)
    assert [problem.split()[0] for problem in reader.report()["problems"]] == ["worker-a", "worker-c"]
    assert reader.get_states()["worker-b"] == "stopped"
    cluster.run(2 * 60, step_s=60)
    assert reader.get_states() == {"bridge": "running", "worker": "running", "worker-c": "down"}


def test_processes_with_the_same_name_host_and_pid_are_listed_apart(cluster: FakeCluster) -> None:
    first = cluster.start("console")
    cluster.run(4)
    cluster.start("console")
    reader = cluster.add_reader()
    assert reader.get_states() == {"console": "running", "console~2": "running", "worker": "running"}
    first.runs = False
    cluster.run(12)
    assert reader.get_states() == {"console": "running", "console~2": "down", "worker": "running"}


def test_no_rate_is_computed_across_a_restart_with_the_same_pid(cluster: FakeCluster) -> None:
    bridge = cluster.start("bridge", **BRIDGE)
    reader = cluster.add_reader()
    before = reader.observe()
    bridge.fields = BRIDGE | {"durable_rows": 40}
    cluster.run(4)
    assert build_status_report(reader.observe(), before)["bridges"][0]["rows_per_s"] == 10
    bridge.runs = False
    cluster.run(12)
    cluster.start("bridge", **BRIDGE)
    cluster.run(2)
    assert build_status_report(reader.observe(), before)["bridges"][0]["rows_per_s"] is None


def test_shards_and_jobs_that_no_service_accounts_for_are_problems(tmp_path: Path) -> None:
    cluster = FakeCluster(tmp_path)
    cluster.start("bridge-1", **BRIDGE | {"shard_ranges": "0-99"})
    reader = cluster.add_reader()
    problems = [problem.partition(":")[0] for problem in reader.report()["problems"]]
    assert problems == ["no bridge serves 156 of the 256 shards", "no worker writes to the lake"]
    assert list_disconnected_services(read_for_alarms(reader)) == ["a bridge"]


def test_cluster_with_only_mappings_needs_no_bridge(cluster: FakeCluster) -> None:
    cluster.start("mapping", **MAPPING)
    assert cluster.add_reader().report()["ok"]


def test_dead_bridge_suspends_silence_alarms_only_until_its_shards_have_moved(cluster: FakeCluster) -> None:
    survivor = cluster.start("bridge-1", **BRIDGE | {"shard_ranges": "0-127"})
    killed = cluster.start("bridge-2", **BRIDGE | {"shard_ranges": "128-255"})
    reader = cluster.add_reader()
    before = read_for_alarms(reader)
    assert list_disconnected_services(before) == []
    killed.runs = False
    cluster.run(12)
    assert list_disconnected_services(read_for_alarms(reader)) == ["bridge-2"]
    survivor.fields = BRIDGE
    cluster.run(2)
    assert list_disconnected_services(read_for_alarms(reader)) == []
    assert identify_ingest_processes(read_for_alarms(reader)) != identify_ingest_processes(before)
    assert reader.get_states()["bridge-2"] == "down"


def test_timeouts_of_silence_restart_when_shards_move_between_running_bridges(cluster: FakeCluster) -> None:
    first, second = cluster.start("bridge-1", **BRIDGE), cluster.start("bridge-2", **BRIDGE | {"shard_ranges": ""})
    reader = cluster.add_reader()
    before = identify_ingest_processes(read_for_alarms(reader))
    first.fields, second.fields = second.fields, first.fields
    cluster.run(2)
    assert identify_ingest_processes(read_for_alarms(reader)) != before


@pytest.mark.parametrize("is_reloaded", [False, True])
@pytest.mark.parametrize(
    ("reconnecting", "unobserved_s", "is_outage"),
    [("bridge", 40, True), ("mapping", 40, True), ("bridge", 2, False), (None, 40, False)],
)
def test_timeouts_of_silence_restart_after_an_outage_between_two_evaluations(
    cluster: FakeCluster, reconnecting: str | None, unobserved_s: int, is_outage: bool, is_reloaded: bool
) -> None:
    services = {"bridge": cluster.start("bridge", **BRIDGE), "mapping": cluster.start("mapping", **MAPPING)}
    reader = cluster.add_reader()
    rule = AlarmRule(name="offline", kind=RuleKind.NO_DATA, to=(), silent_s=30)
    evaluator = NoDataEvaluator(defaultdict(dict), Timeline(ManualClock(0)))

    def find_silent_after(seconds: int) -> list[str]:
        cluster.run(seconds - 1)
        services["bridge"].list_devices([last_seen])
        services["mapping"].list_devices([])
        cluster.run(1)
        return [alarm.device for alarm in evaluator.evaluate(read_for_alarms(reader), [rule], lambda _: {})]

    last_seen = seen_now(services["bridge"])
    assert find_silent_after(1) == find_silent_after(20) == []

    if reconnecting:
        services[reconnecting].fields = services[reconnecting].fields | {"mqtt_connects": 2}
    if is_reloaded:
        stored = defaultdict(dict, {("silence", "listening"): evaluator.take_changes()["silence"]})
        evaluator = NoDataEvaluator(stored, Timeline(ManualClock(0)))
    find_silent_after(unobserved_s)

    assert find_silent_after(20) == ([] if is_outage else ["pump"])
    assert find_silent_after(20) == ["pump"]


def test_alarms_learn_how_old_the_offsets_of_a_killed_worker_are(cluster: FakeCluster) -> None:
    reader = cluster.add_reader()
    cluster.start("worker-2", **WORKER).runs = False
    cluster.run(7)
    assert read_for_alarms(reader)["partitions_age_s"] == 7


def test_stopped_mapping_suspends_silence_alarms_unless_it_was_only_renamed(cluster: FakeCluster) -> None:
    cluster.start("bridge", **BRIDGE)
    cluster.start("mapping", **MAPPING).stop()
    reader = cluster.add_reader()
    assert list_disconnected_services(read_for_alarms(reader)) == ["mapping"]
    cluster.start("mapping-new", **MAPPING)
    cluster.run(2)
    assert list_disconnected_services(read_for_alarms(reader)) == []


@pytest.mark.parametrize(("source", "disconnected"), [("north", []), ("south", ["mapping"])])
def test_killed_mapping_is_replaced_only_by_one_with_the_same_source(
    cluster: FakeCluster, source: str, disconnected: list[str]
) -> None:
    cluster.start("mapping", **MAPPING | {"mappings": [{"mapping": "zigbee", "source_ids": ["north"]}]}).runs = False
    cluster.start("mapping-2", **MAPPING | {"mappings": [{"mapping": "zigbee", "source_ids": [source]}]})
    reader = cluster.add_reader()
    cluster.run(50)
    assert list_disconnected_services(read_for_alarms(reader)) == disconnected


def test_mapping_that_stays_stopped_no_longer_suspends_silence_alarms_but_a_killed_one_does(
    cluster: FakeCluster,
) -> None:
    cluster.start("bridge", **BRIDGE)
    cluster.start("mapping-stopped", **MAPPING).stop()
    cluster.start("mapping-killed", **MAPPING).runs = False
    reader = cluster.add_reader()
    cluster.run(50)
    assert list_disconnected_services(read_for_alarms(reader)) == ["mapping-killed"]


def test_bridge_that_was_scaled_down_suspends_silence_alarms_only_while_a_shard_has_none(cluster: FakeCluster) -> None:
    survivor = cluster.start("bridge-1", **BRIDGE | {"shard_ranges": "0-127"})
    cluster.start("bridge-2", **BRIDGE | {"shard_ranges": "128-255"}).stop()
    reader = cluster.add_reader()
    cluster.run(50)
    assert list_disconnected_services(read_for_alarms(reader)) != []
    survivor.fields = BRIDGE
    cluster.run(2)
    assert list_disconnected_services(read_for_alarms(reader)) == []


def test_unreachable_log_is_one_problem_and_keeps_silence_and_deployment_alarms_as_they_are(
    cluster: FakeCluster,
) -> None:
    cluster.start("bridge", **BRIDGE)
    paused = [{"deployment": "pumps", "kind": "paused", "text": "is paused"}]
    cluster.start("controller", ready=True, deployment_problems=paused)
    reader = cluster.add_reader()
    listing = read_for_alarms(reader)["problems"]
    assert listing.is_known("controller")
    assert "deployment:pumps:paused" in [problem.key for problem in listing.problems]
    reader.is_connected = False
    cluster.run(10)
    assert reader.report()["problems"] == [
        "the state of the services on other machines is unknown: the log has not answered for 10 s"
    ]
    status = read_for_alarms(reader)
    assert list_disconnected_services(status) == ["the message log"]
    assert not status["problems"].is_known("controller")


def test_topic_replaces_a_local_file_whose_pid_is_of_another_container(cluster: FakeCluster) -> None:
    bridge = cluster.start("bridge", **BRIDGE)
    bridge.list_devices([seen_now(bridge)])
    files = {"bridge": {"pid": 1, "at": cluster.now_s, **BRIDGE}, "bridge-devices": {"known": 1}}
    report = build_status_report(cluster.add_reader().observe(files, {"bridge": False}), None)
    assert (report["problems"], report["devices"]["known"]) == ([], 1)


def test_device_that_two_services_list_counts_once_with_its_latest_sighting(cluster: FakeCluster) -> None:
    old, new = cluster.start("bridge-1", **BRIDGE), cluster.start("bridge-2", -HOUR_S, **BRIDGE)
    silent = seen_now(old, silent=True)
    cluster.run(40)
    report = make_report(time_us=0, backlog_batches=3, backlog_bytes=30, rows_dropped=0, problem="disk full")
    new.list_devices([seen_now(new, report=report)])
    old.list_devices([silent])
    devices = cluster.add_reader().report()["devices"]
    assert (devices["known"], devices["silent"], devices["with_problem"], devices["backlog_bytes"]) == (1, 0, 1, 30)
    assert [(device["part"], device["problem"]) for device in devices["devices"]] == [("bridge-2", "disk full")]


def test_reader_excuses_and_forgets_devices_as_the_registry_says(cluster: FakeCluster) -> None:
    bridge = cluster.start("bridge", **BRIDGE)
    bridge.list_devices([seen_now(bridge, name, silent=True) for name in ("pump", "spare", "retired")])
    reader = cluster.add_reader()
    reader.expectations = Expectations(True, {"spare": False, "retired": False}, {"retired": 0})
    devices = reader.report()["devices"]
    assert (devices["known"], devices["silent"]) == (2, 1)
    assert [device["device"] for device in devices["devices"] if device["silent"]] == ["pump"]


def test_presence_is_only_as_recent_as_the_last_list_without_a_gap(cluster: FakeCluster) -> None:
    bridge = cluster.start("bridge", **BRIDGE)
    reader = cluster.add_reader()
    assert read_presence_list(reader.observe())["known"] == 1, "the unknown list counts as a missing device"
    devices = [seen_now(bridge, f"pump-{number}") for number in range(1500)]
    bridge.list_devices(devices)
    cluster.run(2)
    bridge.list_devices([], is_complete=False)
    complete_s = cluster.now_s
    for lost in (1, -1):
        cluster.run(2)
        bridge.list_devices(devices, is_complete=False, lost=lost)
    cluster.run(2)
    presence = read_presence_list(reader.observe())
    assert (presence["at"], presence["known"], len(presence["devices"])) == (complete_s, 1500, 1500)
    bridge.list_devices(devices)
    cluster.run(1)
    assert read_presence_list(reader.observe())["at"] == cluster.now_s - 1


def test_old_sighting_keeps_its_time_when_the_bridges_clock_is_set(cluster: FakeCluster) -> None:
    bridge = cluster.start("bridge", **BRIDGE)
    device, seen_s = seen_now(bridge), cluster.now_s
    bridge.list_devices([device])
    reader = cluster.add_reader()
    bridge.skew_s = -HOUR_S
    bridge.list_devices([device])
    cluster.run(2)
    assert read_presence_list(reader.observe())["devices"][0]["seen_at"] == seen_s


def test_device_that_nobody_lists_is_dropped_after_a_quarter_of_an_hour(cluster: FakeCluster) -> None:
    bridge = cluster.start("bridge", **BRIDGE)
    bridge.list_devices([seen_now(bridge)])
    reader = cluster.add_reader()
    cluster.run(14 * 60, step_s=60)
    assert reader.report()["devices"]["known"] == 1
    cluster.run(2 * 60, step_s=60)
    assert reader.report()["devices"]["known"] == 0


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (b"\xc1", "not a status record"),
        (msgspec.msgpack.encode([2, "status"]), "upgrade this part"),
        (records.encode_record(records.StatusRecord(1, records.DEVICES, "bridge", body=b"x")), "not a device list"),
        (records.encode_record(records.StatusRecord(1, records.DEVICES, "bridge", at_s=float("nan"))), "out of range"),
    ],
)
def test_record_that_cannot_be_read_is_skipped_with_a_warning(cluster: FakeCluster, value: bytes, reason: str) -> None:
    cluster.start("bridge", **BRIDGE)
    cluster.append(records.LIVE, value)
    report = cluster.add_reader().report()
    assert report["ok"]
    assert reason in report["warnings"][0]["text"]
