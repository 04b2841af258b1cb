"""Test which hosts of a cluster run a mapping. The group is a mock, and nothing connects."""

from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import msgspec
import pytest

from edgewater.errors import SettingsError, StopError
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE, HOSTS_FILE, Host
from stream_jobs.ingest.mappings.decoding.device_owners import PresetSender
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.source import Role
from stream_jobs.ingest.mappings.standby import group as group_module
from stream_jobs.ingest.mappings.standby import ownership as ownership_module
from stream_jobs.ingest.mappings.standby.election import elect_owners
from stream_jobs.ingest.mappings.subscription_record import SubscriptionFile, SubscriptionRecord
from stream_jobs.shared_status.stack_id import STACK_ID_VARIABLE

OWN_URL = "mqtt://127.0.0.1:1"
OWN = '[[mappings]]\nname = "own"\npreset = "number"\n'
OUTSIDE = '[[mappings]]\nname = "outside"\npreset = "number"\nmqtt = "mqtt://broker.invalid:1883"\n'
LOCAL = '[[mappings]]\nname = "local"\npreset = "number"\nmqtt = "mqtt://localhost:2"\n'
KAFKA = '[[mappings]]\nname = "plant"\nkafka = "plant"\ndevice = "{1}"\n'
LOCAL_KAFKA = '[[mappings]]\nname = "near"\nkafka = "near"\ndevice = "{1}"\nbootstrap_servers = "[::1]:3"\n'
MIXED = f'[[mappings]]\nname = "both"\npreset = "number"\nmqtt = "{OWN_URL},mqtt://user:secret@broker.invalid:1883"\n'

Start = Callable[..., MappingService]


@pytest.fixture
def membership(monkeypatch: pytest.MonkeyPatch) -> mock.Mock:
    membership = mock.Mock()
    membership.return_value.configure_mock(failure=None, latest=None)
    monkeypatch.setattr(group_module, "GroupMembership", membership)
    monkeypatch.setattr(group_module, "GroupLease", mock.Mock())
    monkeypatch.setattr("stream_jobs.ingest.mappings.mqtt_source.link_checks.LinkChecks._keep_probes", mock.Mock())
    return membership


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, membership: mock.Mock) -> Iterator[Start]:
    services = []

    def start(host: str, text: str, *, is_cluster: bool = True, **values: object) -> MappingService:
        directory = tmp_path / host
        (directory / HOSTS_FILE).parent.mkdir(parents=True, exist_ok=True)
        if is_cluster:
            (directory / HOSTS_FILE).write_bytes(msgspec.json.encode([Host("first", "a:1"), Host("b", "b:1")]))
        if host != "first":
            (directory / HOST_NAME_FILE).write_text(host)
        monkeypatch.setenv(DIRECTORY_VARIABLE, str(directory))
        monkeypatch.setenv(STACK_ID_VARIABLE, "a cloned machine")
        settings = MappingSettings(mqtt=OWN_URL, embedded_mqtt=OWN_URL, run_dir=str(directory), **values)
        services.append(MappingService(settings, parse_mappings(Path("m.toml"), text), joins_group=True))
        return services[-1]

    yield start
    for service in services:
        service._log_writer.close()


def tick(service: MappingService, *, is_log_ready: bool = True) -> dict[str, str]:
    service._ownership.tick(is_log_ready=is_log_ready)
    return {mapping.name: service._sources.get_role(mapping.name).value for mapping in service._sources.mappings}


def elect(*services: MappingService) -> list[dict[str, str]]:
    """Hold one election among these services, and return their roles."""
    for service in services:
        tick(service)
    groups = [service._ownership._group for service in services]
    result = max(group.generation for group in groups) + 1, elect_owners({g.member: g.offer for g in groups})
    for group in groups:
        group._latest = result
    return [tick(service) for service in services]


def test_hosts_with_their_own_brokers_share_the_names_of_devices(start: Start, membership: mock.Mock) -> None:
    services = [start(host, OWN.replace("number", "owntracks")) for host in ("first", "b")]
    first, second = (service._sources.owner_file.owners for service in services)
    first.claim_device(PresetSender("owntracks", "anna/phone", "phone"))

    assert elect(*services) == [{"own": "owner"}] * 2
    assert membership.call_count == 2
    assert second.claim_device(PresetSender("owntracks", "ben/phone", "phone")) == "ben-phone"


def test_each_host_reads_its_own_broker_whatever_the_site_and_only_the_first_reads_loopback(start: Start) -> None:
    text = OWN + OUTSIDE + LOCAL + KAFKA + LOCAL_KAFKA
    first, b = start("first", text, site="plant"), start("b", text, site="plant")
    on_first, on_b = elect(first, b)

    assert (on_first["own"], on_b["own"]) == ("owner", "owner")
    assert first._ownership.source_ids["own"] != b._ownership.source_ids["own"]
    for name in ("outside", "plant"):
        assert {on_first[name], on_b[name]} == {"owner", "standby"}
    assert (on_first["local"], on_first["near"]) == ("owner", "owner")

    (alone,) = elect(b)
    assert (alone["local"], alone["near"], alone["plant"]) == ("standby", "standby", "owner")


def test_an_outside_broker_is_not_elected_until_a_host_has_joined(start: Start, membership: mock.Mock) -> None:
    alone = start("first", OUTSIDE + MIXED, is_cluster=False)
    assert tick(alone) == {"outside": "owner", "both": "owner"}
    assert "mapping both reads both" in alone._sources.describe().cluster_refusal
    membership.assert_not_called()
    assert tick(start("first", OUTSIDE)) == {"outside": "undecided"}


@pytest.mark.parametrize("member", ["0", "z"])
def test_new_hosts_leave_the_session_to_the_first_host_and_then_continue_it(
    start: Start, tmp_path: Path, member: str
) -> None:
    record = SubscriptionRecord(("old/#",), was_resumed=True, client_id="edgewater-mapping-earlier-name")
    SubscriptionFile(str(tmp_path / "first"), "edgewater-mapping-outside", "broker.invalid:1883", print).save(record)
    first, b, c = start("first", OUTSIDE), start("b", OUTSIDE), start("c", OUTSIDE)
    b._ownership._group.member = member

    assert elect(b, c) == [{"outside": "undecided"}] * 2
    assert elect(first, b, c) == [{"outside": "owner"}, {"outside": "standby"}, {"outside": "standby"}]
    assert elect(b) == [{"outside": "owner"}]
    assert b._sources.get_source("outside").sessions[0].shared_record == record


def test_a_new_host_takes_a_session_that_nobody_claims(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    b = start("b", OUTSIDE)
    assert elect(b) == [{"outside": "undecided"}]
    monkeypatch.setattr(ownership_module, "FIRST_OWNER_WAIT_S", 0)
    assert tick(b) == {"outside": "owner"}


def test_no_host_runs_elected_mappings_without_the_log_and_only_the_first_without_the_group(
    start: Start, membership: mock.Mock
) -> None:
    services = [start(host, OWN + KAFKA) for host in ("first", "b")]
    for service in services:
        assert tick(service, is_log_ready=False) == {"own": "owner", "plant": "undecided"}
        tick(service)

    membership.return_value.failure = StopError("not authorized")
    assert [tick(service)["plant"] for service in services] == ["owner", "undecided"]


def test_a_host_without_the_log_connects_to_its_own_broker_only(start: Start) -> None:
    first = start("first", OWN + OUTSIDE)
    elect(first)
    source = first._sources.get_source("own")
    for session in source.sessions:
        assert session.role is Role.OWNER
        session.connection.tick = mock.Mock()

    source.keep_connected(0, is_cut_off=first._ownership.may_share_sessions)
    assert [session.mapping.name for session in source.sessions if session.connection.tick.called] == ["own"]


def test_a_further_host_has_its_own_producer_and_member_names(start: Start) -> None:
    first, b = start("first", KAFKA), start("b", KAFKA)
    elect(first, b)
    assert [s._log_writer.sessions.name_for_device("d") for s in (first, b)] == [
        "mapping.mapping.0",
        "mapping.mapping.b.0",
    ]
    assert [service._ownership._group.offer.service for service in (first, b)] == ["mapping", "mapping.b"]


def test_a_cluster_refuses_a_mapping_of_its_own_broker_and_another_at_a_start_and_a_save(start: Start) -> None:
    service = start("first", OWN)
    with pytest.raises(SettingsError, match=r"both reads both Edgewater's own broker and broker\.invalid:1883, but"):
        service._sources.set_mappings(parse_mappings(Path("m.toml"), MIXED))
    assert tick(service) == {"own": "owner"}
    with pytest.raises(SettingsError, match="reads both"):
        start("b", MIXED)


def test_every_host_serves_http_and_a_further_one_replaces_the_first_hosts_address(
    start: Start, monkeypatch: pytest.MonkeyPatch, membership: mock.Mock
) -> None:
    monkeypatch.setenv("TOKEN", "a-token-of-some-length")
    text = '[[mappings]]\nname = "hook"\nhttp_token = "env:TOKEN"\ndevice = "d"\ntime = ""\n'
    server = mock.Mock()
    monkeypatch.setattr("stream_jobs.ingest.mappings.http_source.server.HttpServer", server)
    for host, address in (("first", "192.0.2.1"), ("b", "192.0.2.1"), ("b", "127.0.0.1")):
        assert tick(start(host, text, site="plant", http_host=address, http_allow_plain=True)) == {"hook": "owner"}
    assert [call.args[1] for call in server.call_args_list] == ["192.0.2.1", "b", "127.0.0.1"]
    membership.assert_not_called()

    tick(start("b", text.replace('time = ""', ""), site="plant", http_host="127.0.0.1", http_allow_plain=True))
    membership.assert_called_once()  # The hosts tell each other whose clock is right.
