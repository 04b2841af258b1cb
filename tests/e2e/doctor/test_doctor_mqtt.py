"""Test the MQTT checks of `edgewater doctor`, and the gateway's status, against real brokers with wrong settings."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.text.doctor_findings import Finding
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from edgewater_server.operations.doctor.mqtt_connection import check_mqtt
from tests.e2e.agent.test_mqtt_versions import passwords
from tests.support.data.certificates import Authority
from tests.support.faults.limiting_proxy import LimitingProxy
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.wait import until

USERS = ("service/bridge", "service/gateway", "service/controller", "service/mapping", "guest")
WORDS = "plum-kettle"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mosquitto]:
    """A Mosquitto with passwords and Edgewater's ACL."""
    requires("mosquitto")
    folder = tmp_path_factory.mktemp("mosquitto")
    (folder / "acl").write_text(AccessControlList(build_rules(mapped=["tele/#"])).render_acl_file())
    file = passwords(folder, **dict.fromkeys(USERS, WORDS))
    with Mosquitto(folder / "m", allow_anonymous=False, password_file=file, acl_file=str(folder / "acl")) as running:
        yield running


def add_login(url: str, user: str, password: str = WORDS) -> str:
    return url.replace("//", f"//{user.replace('/', '%2F')}:{password}@")


def check(folder: Path, text: str) -> list[Finding]:
    (folder / "edgewater.toml").write_text(text)
    findings = check_mqtt(folder / "edgewater.toml")
    assert WORDS not in str(findings)
    return findings


def check_bridge(folder: Path, url: str, more: str = "") -> str:
    (finding,) = check(folder, f'[bridge]\nmqtt = "{url}"\n{more}')
    return f"{finding.status} {finding.evidence} -> {finding.fix}"


@pytest.mark.extended
def test_no_broker_is_checked_unless_the_settings_name_it(tmp_path: Path) -> None:
    assert check(tmp_path, '[[mappings]]\nname = "sensors"\npreset = "number"\n') == check_mqtt(None) == []


def test_every_service_passes_with_its_own_user(tmp_path: Path, broker: Mosquitto) -> None:
    sections = ("bridge", "gateway", "controller", "mapping")
    text = "".join(f'[{name}]\nmqtt = "{add_login(broker.url, f"service/{name}")}"\n' for name in sections)
    findings = check(tmp_path, text + '[[mappings]]\nname = "sensors"\npreset = "number"\ntopic = ["a/#", "b/#"]\n')
    assert [(finding.status, finding.evidence.partition(" can ")[0]) for finding in findings] == [
        ("ok", service) for service in ("[bridge]", "[gateway]", "[controller]", "mapping sensors")
    ]


@pytest.mark.extended
def test_wrong_address_names_the_setting(tmp_path: Path) -> None:
    url = f"mqtt://127.0.0.1:{free_port()}"
    expected = f"FAIL [bridge]: MQTT broker {url} cannot be reached: Connection refused -> check the setting mqtt"
    assert check_bridge(tmp_path, url).startswith(expected)


@pytest.mark.parametrize("version", ["3.1.1", "5"])
def test_wrong_password_and_missing_permission_are_told_apart(tmp_path: Path, broker: Mosquitto, version: str) -> None:
    more = f'mqtt_version = "{version}"'
    text = check_bridge(tmp_path, add_login(broker.url, "service/bridge", "wrong"), more)
    assert text.startswith("FAIL")
    assert "refuses the connection: Not authorized -> check user and password in the URL of the setting mqtt" in text
    text = check_bridge(tmp_path, add_login(broker.url, "guest"), more)
    assert text.startswith("FAIL")
    assert "(Not authorized) -> allow edgewater/ack/+ to the user in the setting mqtt" in text


@pytest.mark.extended
def test_wrong_ca_names_the_setting_with_and_without_an_identity(tmp_path: Path) -> None:
    requires("mosquitto")
    authority = Authority()
    server = authority.identity(tmp_path / "server", "service:mqtt")
    own = authority.identity(tmp_path / "own", "service:bridge")
    foreign = Authority("another").identity(tmp_path / "foreign", "service:bridge")
    (tmp_path / "acl").write_text(AccessControlList(build_rules()).render_acl_file())
    with Mosquitto(tmp_path / "m", identity=str(server), acl_file=str(tmp_path / "acl")) as broker:
        assert check_bridge(tmp_path, broker.url, f'identity = "{own}"').startswith("ok")
        text = check_bridge(tmp_path, broker.url, f'identity = "{foreign}"')
        assert "unknown CA -> add that CA to authorities.pem in the identity folder" in text
        assert "for a private CA, set identity or the variable SSL_CERT_FILE" in check_bridge(tmp_path, broker.url)
        assert "(with TLS: mqtts://)" in check_bridge(tmp_path, broker.url.replace("mqtts", "mqtt"))
        assert check_bridge(tmp_path, broker.url, f'identity = "{tmp_path}/x"').startswith("FAIL [bridge]: identity")


@pytest.mark.extended
@pytest.mark.parametrize("version", ["3.1.1", "5"])
def test_filter_limit_is_found_before_a_second_bridge_starts(tmp_path: Path, broker: Mosquitto, version: str) -> None:
    with LimitingProxy(broker.port) as proxy:
        url, more = add_login(proxy.url, "service/bridge"), f'mqtt_version = "{version}"\n'
        text = check_bridge(tmp_path, url, more)
        assert text.startswith("warn [bridge] works alone, but with a second bridge")
        assert text.endswith("set [bridge] mqtt_subscribe_filters_max and mqtt_connection_filters_max")
        more += "mqtt_subscribe_filters_max = 8\n"
        assert check_bridge(tmp_path, url, more + "mqtt_connection_filters_max = 60").startswith("FAIL")
        assert check_bridge(tmp_path, url, more + "mqtt_connection_filters_max = 50").startswith("ok")


@pytest.mark.extended
def test_gateway_without_its_subscription_says_what_it_waits_for(tmp_path: Path, broker: Mosquitto) -> None:
    with LimitingProxy(broker.port, per_connection=0) as proxy:
        url = add_login(proxy.url, "service/gateway")
        command = edgewater("gateway", "--mqtt", url, "--port", "0", "--run-dir", tmp_path)
        gateway = Product(tmp_path, "gateway", command).start()
        try:
            reason = until(lambda: (gateway.status() or {}).get("waiting_for"), what="the gateway's reason")
            assert not (gateway.status() or {})["ready"]
        finally:
            gateway.terminate()
    assert "instead of confirming the subscription" in reason
