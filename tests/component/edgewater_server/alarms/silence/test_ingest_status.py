"""Which services count as disconnected, so that a device's silence proves nothing."""

from datetime import UTC, datetime

import pytest

from edgewater.status.ingest import MappingStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.silence import ingest_status
from edgewater_server.alarms.silence.ingest_status import (
    find_services_lacking_a_link,
    list_disconnected_services,
    read_ingest_status,
)
from edgewater_server.alarms.status_poller import StatusPoller
from tests.support.fakes.cluster_hosts import start_hosts
from tests.support.fakes.status_topic import FakeCluster


@pytest.mark.parametrize(
    ("fields", "disconnected"),
    [({"ready": False}, ["mapping"]), ({"ready": True, "stalled": "MQTT messages wait"}, [])],
)
def test_service_is_disconnected_by_its_readiness_whatever_its_text(tmp_path, fields, disconnected):
    StatusFile(tmp_path / "run", "mapping").write(MappingStatus(state="running", **fields))

    assert list_disconnected_services(read_ingest_status(tmp_path, needs_devices=False)) == disconnected


@pytest.mark.parametrize(
    ("state", "first_name", "lacking"),
    [
        ("refused: Client identifier not valid", "plant", set()),
        ("refused: Client identifier not valid", "hall", {"second"}),
        ("unreachable", "plant", {"second"}),
    ],
)
def test_refused_second_reader_holds_back_no_alarm(tmp_path, state, first_name, lacking):
    first = {"mapping": first_name, "mqtt": "connected", "outage": ""}
    second = {"mapping": "plant", "mqtt": state, "outage": "it is not subscribed"}
    StatusFile(tmp_path / "run", "mapping").write(MappingStatus(ready=True, mappings=[first]))
    StatusFile(tmp_path / "run", "second").write(MappingStatus(ready=False, mappings=[second]))

    assert find_services_lacking_a_link(read_ingest_status(tmp_path, needs_devices=False)) == lacking


def test_longest_hold_of_all_mapping_services_counts(tmp_path):
    StatusFile(tmp_path / "run", "mapping").write(MappingStatus(ready=True))
    assert read_ingest_status(tmp_path, needs_devices=False)["hold_s"] == 0

    StatusFile(tmp_path / "run", "second").write(MappingStatus(ready=True, hold_s=2.0))
    assert read_ingest_status(tmp_path, needs_devices=False)["hold_s"] == 2


def test_lost_host_holds_back_silence_only_for_its_takeover(tmp_path, monkeypatch):
    cluster = FakeCluster(tmp_path)
    first, b, c = start_hosts(cluster)
    monkeypatch.setattr(ingest_status, "observe_stack", lambda _: c.observe())
    poller = StatusPoller(lambda _: {}, c.reader.clock)

    def read_after(seconds):
        cluster.run(seconds)
        for host in (first, b, c):
            for name in ("bridge", "mapping") if host.services["up"].runs else ():
                host.services[name].list_devices([])
        cluster.run(1)
        document = read_ingest_status(tmp_path, needs_devices=True)
        is_committed = poller.find_committed_until(document, datetime.now(UTC)) is not None
        return list_disconnected_services(document), is_committed, round(document["at"] - document["devices"]["at"])

    assert read_after(1) == ([], True, 1)
    first.kill()
    b.lose_link("first")
    c.lose_link("first")
    assert read_after(13)[:2] == (["a bridge"], False)
    b.services["bridge"].fields["shard_ranges"] = "0-199"
    assert read_after(5)[:2] == ([], False)  # No worker has its partition yet.

    b.take_over_all()
    disconnected, is_committed, unmeasured_s = read_after(29)
    assert (disconnected, is_committed, unmeasured_s >= 50) == ([], True, True)
    assert read_after(11) == ([], True, 1)

    b.services["mapping"].runs = False
    assert read_after(13)[:2] == (["mapping.b"], False)
