"""How an agent learns the brokers of a cluster's further hosts, and which agents use them."""

from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from edge_agent.agent import Agent
from edge_agent.enrollment.client import renew
from edge_agent.enrollment.join import resolve_join_setting
from edge_agent.enrollment.renewal import create_renewer
from edge_agent.enrollment.standby_brokers import StandbyBrokers, store_joined_broker
from edge_agent.settings import AgentSettings
from edgewater.protocol.acknowledgements import INVITATION, encode, make_acknowledgement
from edgewater.system.clock import ManualClock
from edgewater.tls.enrollment_messages import CertificateGrant
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.identity_files import JOINED, STANDBY_BROKERS
from edgewater_server.fleet.ca.join_token import create_join_commands
from tests.support.fakes.identities import route_enrollment_to_new_ca


@pytest.fixture
def brokers() -> list[str]:
    """The standbys that the CA names."""
    return ["b.example:8883"]


@pytest.fixture
def joined(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, brokers: list[str]) -> AgentSettings:
    ca = route_enrollment_to_new_ca(tmp_path, monkeypatch)
    build_response = ca.authority.build_response

    def add_standbys(certificate: str = "") -> CertificateGrant:
        return msgspec.structs.replace(build_response(certificate), standby_brokers=tuple(brokers))

    monkeypatch.setattr(ca.authority, "build_response", add_standbys)
    ca.authority.store.set_settings(url="https://10.0.0.5:8443", mqtt="10.0.0.5:8883")
    line = create_join_commands(ca.authority, 3600, ca.now_s).run.rpartition(" ")[2]
    return resolve_join_setting(AgentSettings(join=line, device="pump-7", dir=tmp_path))


def read_urls(settings: AgentSettings) -> tuple[str, ...]:
    standbys = StandbyBrokers(settings)
    standbys.poll()
    return standbys.urls


def test_running_agent_follows_the_hosts_that_join_and_retire(joined: AgentSettings, brokers: list[str]) -> None:
    standbys = StandbyBrokers(joined)
    assert standbys.poll()
    assert standbys.urls == ("mqtts://b.example:8883",)

    for addresses in (["b.example:8883", "[fd00::3]:9000"], ["[fd00::3]:9000"], []):
        brokers[:] = addresses
        renew(Path(joined.identity))
        assert standbys.poll()
        assert standbys.urls == tuple(f"mqtts://{address}" for address in addresses)
        assert not standbys.poll()


def test_agent_with_its_own_mqtt_has_no_standbys(joined: AgentSettings) -> None:
    assert read_urls(replace(joined, mqtt="mqtts://moving.example:8883")) == ()
    assert read_urls(replace(joined, mqtt=f"{joined.mqtt},mqtts://c.example:8883")) == ()

    store_joined_broker(Path(joined.identity), "")
    assert read_urls(replace(joined, run_dir="/run/agent")) == ()


def test_agent_that_an_earlier_release_installed_by_a_line_has_standbys(joined: AgentSettings) -> None:
    Path(joined.identity, JOINED).unlink()
    installed = replace(joined, run_dir="/run/agent")

    assert read_urls(installed) == ("mqtts://b.example:8883",)
    assert read_urls(replace(installed, mqtt="mqtts://moving.example:8883")) == ()
    assert read_urls(joined) == ()


def test_damaged_and_repeated_addresses_are_left_out(joined: AgentSettings) -> None:
    Path(joined.identity, STANDBY_BROKERS).write_bytes(b"b:1\nb:port\xff\n10.0.0.5:8883\nb:1\n")
    assert read_urls(joined) == ("mqtts://b:1",)


@pytest.mark.parametrize("own_mqtt", ["", "mqtts://10.0.0.6:8883"], ids=["joined", "own mqtt"])
def test_invitation_makes_a_running_agent_learn_of_a_new_host(
    joined: AgentSettings, brokers: list[str], own_mqtt: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = ManualClock(read_certificate_info(Path(joined.identity)).from_s * 1_000_000)
    monkeypatch.setattr(
        "edge_agent.agent.create_renewer", lambda folder, proxy, _: create_renewer(folder, proxy, clock)
    )
    agent = Agent(replace(joined, mqtt=own_mqtt or joined.mqtt), [])

    def run_for_a_minute() -> str:
        for seconds in (0, 60):
            clock.advance(seconds)
            agent._poll_certificate()
            if agent._identity._thread is not None:
                agent._identity._thread.join()
        return (Path(joined.identity) / STANDBY_BROKERS).read_text()

    run_for_a_minute()
    brokers.append("c.example:8883")
    assert "c.example" not in run_for_a_minute()

    agent.sender._handle_bridge_message(encode(make_acknowledgement(INVITATION, (), 0)), 0.0)
    assert ("c.example" in run_for_a_minute()) == (not own_mqtt)
    agent.sender.spool.close()
