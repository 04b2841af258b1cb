"""Which devices get which files, and how many at once."""

from edgewater.protocol.deployments import Chunk, ChunkRefusal, ChunkRequest
from edgewater.protocol.releases import describe_blob
from edgewater_server.fleet.controller import changes, downloads
from edgewater_server.fleet.controller.api_types import ConfigRequest
from tests.support.fakes.controlled_fleet import ControlledFleet

V1, V2 = describe_blob(b"v1").digest, describe_blob(b"v2").digest


def request(fleet: ControlledFleet, name: str, digest: str, offset: int = 0) -> Chunk | ChunkRefusal:
    fleet.send(fleet.devices[name], ChunkRequest(digest, offset, 4096))
    fleet.deliver()
    return fleet.devices[name].received[-1]


def test_device_gets_only_the_files_of_its_own_desired_state(fleet):
    fleet.deploy("v1", to="site=north", now=True)
    fleet.deploy("v2")
    (canary,) = fleet.list_on_trial()
    (waiting,) = {"north-1", "north-2"} - {canary.name}
    assert request(fleet, canary.name, V2) == Chunk(V2, 0, b"v2")
    assert request(fleet, waiting, V1, offset=1) == Chunk(V1, 1, b"1")
    assert "not part of" in request(fleet, waiting, V2).reason
    assert "not part of" in request(fleet, "south-1", V1).reason
    assert "after the end" in request(fleet, waiting, V1, offset=(1 << 63) - 1).reason


def test_lost_file_is_refused_with_the_reason(fleet):
    fleet.deploy("v1", to="all", now=True)
    (fleet.directory / "store/files" / V1).unlink()
    assert "missing or damaged; deploy again" in request(fleet, "north-1", V1).reason


def test_further_devices_wait_until_a_download_ends_or_is_abandoned(fleet, monkeypatch):
    names = ["pump-1", "pump-2"]
    monkeypatch.setattr(downloads, "DOWNLOADS_MAX", len(names))
    monkeypatch.setattr(downloads, "SMALL_FILE_BYTES", 0)
    for name in names:
        fleet.add(name)
    fleet.deploy("v1", to="all", now=True)
    assert {type(request(fleet, name, V1)) for name in names} == {Chunk}
    assert request(fleet, "north-1", V1).reason == ""
    assert isinstance(request(fleet, names[0], V1), Chunk)

    fleet.report(fleet.devices[names[0]])
    assert isinstance(request(fleet, "north-1", V1), Chunk)
    assert isinstance(request(fleet, "north-2", V1), ChunkRefusal)
    fleet.clock.advance(downloads.IDLE_S + 1)
    assert isinstance(request(fleet, "north-2", V1), Chunk)


def test_devices_ask_again_later_the_more_of_them_wait(fleet, monkeypatch):
    monkeypatch.setattr(downloads, "SMALL_FILE_BYTES", 0)
    monkeypatch.setattr(downloads, "WAITING_MAX", 1000)
    names = [f"pump-{number}" for number in range(downloads.DOWNLOADS_MAX + 300)]
    for name in names:
        fleet.add(name)
    fleet.deploy("v1", to="all", now=True)
    refusals = [request(fleet, name, V1) for name in names][downloads.DOWNLOADS_MAX :]
    assert max(refusal.retry_after_s for refusal in refusals[:50]) <= 3
    assert min(refusal.retry_after_s for refusal in refusals[-50:]) > 3


def test_small_file_needs_no_slot(fleet, monkeypatch):
    monkeypatch.setattr(downloads, "DOWNLOADS_MAX", 0)
    fleet.deploy("v1", to="all", now=True)
    assert request(fleet, "north-1", V1) == Chunk(V1, 0, b"v1")


def test_new_release_is_announced_only_as_fast_as_it_is_downloaded_but_other_changes_at_once(fleet, monkeypatch):
    fleet.deploy("v1", name="meter", to="south-1", now=True)
    monkeypatch.setattr(downloads, "WAITING_MAX", 1)
    north = fleet.devices["north-1"]
    north.online = False  # It is told first, and does not finish.
    fleet.deploy("v2", to="all", now=True)
    assert fleet.get_sources() == {}
    changes.configure(fleet.state, "meter", "anna", ConfigRequest(values={"limit": 5}, to="all", now=True))
    fleet.run()
    assert fleet.devices["south-1"].desired["meter"].config == {"limit": 5}
    assert "north-2" not in fleet.get_sources()
    north.online = True
    fleet.run(15)
    assert fleet.get_status().states == {"running": 3}
