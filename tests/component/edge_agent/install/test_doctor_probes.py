"""`agent doctor` finds what would prevent deployments, with the real openssl and real brokers."""

import time
from pathlib import Path

import pytest

from edge_agent.install.doctor_probes import _probe_openssl, _refuses_deployment_topics, certificate_days_left
from edgewater.tls.identity import client_context
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from tests.support.fakes.identities import DAY_S, TestedAuthority
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import EmbeddedMqtt


@pytest.mark.parametrize(("ahead_s", "problem"), [(0, None), (30 * DAY_S, None), (-99 * DAY_S, "has expired")])
def test_only_a_clock_that_is_ahead_prevents_deployments(tmp_path: Path, ahead_s: int, problem: str | None) -> None:
    requires("openssl")
    result = _probe_openssl(TestedAuthority(tmp_path, int(time.time()) + ahead_s).identity(tmp_path / "d", "pump-7"))
    assert problem in result["trust_problem"] if problem else result == {}


def test_missing_openssl_is_a_finding_and_no_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    identity = TestedAuthority(tmp_path, int(time.time())).identity(tmp_path / "d", "pump-7")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "openssl" in _probe_openssl(identity)["openssl_problem"]
    assert round(certificate_days_left(identity)) == 90


@pytest.mark.parametrize("is_old", [False, True])
def test_mosquitto_rules_without_the_topics_of_deployments_are_found(tmp_path: Path, is_old: bool) -> None:
    requires("mosquitto")
    ca = TestedAuthority(tmp_path, int(time.time()))
    server = ca.identity(tmp_path / "server", "service:mqtt", "127.0.0.1")
    omitted = ("edgewater/reported/", "edgewater/desired/") if is_old else ()
    rules = [rule for rule in build_rules() if not rule.filter.startswith(omitted)]
    (server / "acl").write_text(AccessControlList(rules).render_acl_file())
    with Mosquitto(tmp_path / "mosquitto", identity=str(server)) as broker:
        context = client_context(ca.identity(tmp_path / "d", "pump-7"))
        assert _refuses_deployment_topics(f"mqtts://127.0.0.1:{broker.port}", "pump-7", context) is is_old


def test_embedded_broker_refuses_only_the_topics_of_another_device(tmp_path: Path) -> None:
    ca = TestedAuthority(tmp_path, int(time.time()))
    server = ca.identity(tmp_path / "server", "service:mqtt", "127.0.0.1")
    with EmbeddedMqtt(tmp_path / "run", "--identity", str(server)) as broker:
        url, context = f"mqtts://127.0.0.1:{broker.port}", client_context(ca.identity(tmp_path / "d", "pump-7"))
        assert not _refuses_deployment_topics(url, "pump-7", context)
        assert _refuses_deployment_topics(url, "pump-8", context)
