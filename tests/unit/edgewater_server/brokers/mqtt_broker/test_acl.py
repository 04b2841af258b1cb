"""Test the MQTT ACL and the reporting of denials. tests/e2e/certificates tests it in real brokers."""

import pytest

from edgewater.errors import SettingsError
from edgewater.system.clock import ManualClock
from edgewater_server.brokers.mqtt_broker import acl
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, Action, build_rules, parse_grants
from edgewater_server.brokers.mqtt_broker.denied_publishes import NAMES_MAX, DenialTracker
from edgewater_server.brokers.mqtt_broker.sensor_acl import is_routine_denial
from edgewater_server.brokers.mqtt_broker.service import run
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings


@pytest.mark.parametrize(
    ("name", "action", "topic", "refused"),
    [
        ("boiler", "publish to", "edgewater/batch/7/boiler", False),
        ("boiler", "publish to", "edgewater/batch/7/pump", True),
        ("boiler", "publish to", "edgewater/ack/boiler", True),
        ("boiler", "publish to", "tele/boiler", True),
        ("boiler", "read", "edgewater/ack/boiler", False),
        ("boiler", "read", "edgewater/ack/pump", True),
        ("boiler", "read", "edgewater/batch/7/boiler", True),
        ("boiler", "subscribe to", "edgewater/ack/boiler", False),
        ("boiler", "subscribe to", "edgewater/ack/pump", True),
        ("boiler", "subscribe to", "edgewater/batch/#", True),
        ("boiler", "subscribe to", "$share/g/edgewater/ack/pump", True),
        ("boiler", "subscribe to", "$SYS/#", True),
        ("boiler", "subscribe to", "#", False),
        ("boiler", "publish to", "edgewater/reported/boiler", False),
        ("boiler", "publish to", "edgewater/reported/pump", True),
        ("boiler", "publish to", "edgewater/desired/boiler", True),
        ("boiler", "read", "edgewater/desired/boiler", False),
        ("boiler", "read", "edgewater/desired/pump", True),
        ("boiler", "read", "edgewater/reported/pump", True),
        ("controller", "publish to", "edgewater/desired/boiler", True),
        ("service:controller", "publish to", "edgewater/desired/boiler", False),
        ("service:controller", "read", "edgewater/reported/boiler", False),
        ("service:controller", "publish to", "edgewater/reported/boiler", True),
        ("service:controller", "read", "edgewater/batch/7/boiler", True),
        ("service:bridge", "publish to", "edgewater/desired/boiler", True),
        ("service:mapping", "read", "edgewater/desired/boiler", True),
        ("user:anna", "publish to", "edgewater/desired/boiler", True),
        ("user:anna", "read", "edgewater/reported/boiler", True),
        ("", "publish to", "edgewater/reported/boiler", True),
        ("bridge", "publish to", "edgewater/ack/boiler", True),
        ("service:bridge", "publish to", "edgewater/ack/boiler", False),
        ("service:bridge", "publish to", "edgewater/batch/7/boiler", True),
        ("service:bridge", "publish to", "edgewater/batch/7/service:bridge", True),
        ("service:bridge", "read", "edgewater/hello/7/boiler", False),
        ("service:import", "publish to", "edgewater/batch/7/boiler", False),
        ("service:import", "read", "edgewater/ack/boiler", False),
        ("service:import", "read", "edgewater/batch/7/boiler", True),
        ("service:import", "publish to", "edgewater/ack/boiler", True),
        ("service:import", "publish to", "edgewater/desired/boiler", True),
        ("service:mapping", "read", "tele/lamp/STATE", False),
        ("service:mapping", "read", "edgewater/batch/7/boiler", True),
        ("service:mapping", "publish to", "tele/lamp/STATE", True),
        ("service:worker", "read", "edgewater/batch/7/boiler", True),
        ("", "publish to", "tele/lamp/STATE", False),
        ("", "read", "edgewater/ack/boiler", True),
        ("+", "publish to", "edgewater/batch/7/+", True),
    ],
)
def test_default_rules_give_each_user_only_its_own_topics(name: str, action: Action, topic: str, refused: bool) -> None:
    """This holds even for a device that is called `bridge`, and when a mapping subscribes to `#`."""
    assert AccessControlList(build_rules(mapped=["tele/#", "#"])).denies(name, action, topic) is refused


def test_grants_apply_to_one_user_or_all_devices_and_deny_wins() -> None:
    access = AccessControlList(
        build_rules(grants=parse_grants("%u read plant/%u/#; lamp write home/#;lamp deny home/secret;"))
    )
    assert not access.denies("boiler", "read", "plant/boiler/set")
    assert access.denies("boiler", "read", "plant/pump/set")
    assert not access.denies("lamp", "publish to", "home/x")
    assert access.denies("lamp", "publish to", "home/secret")
    assert "user lamp\ntopic write home/#\ntopic deny home/secret\n" in access.render_acl_file()
    assert "pattern read plant/%u/#\n" in access.render_acl_file()


@pytest.mark.parametrize(
    "wrong", ["lamp home/#", "lamp own home/#", "lamp read home/#/x", "lamp read a+", "%u read %c/x"]
)
def test_invalid_grant_is_rejected_with_the_expected_form(wrong: str) -> None:
    """Mosquitto would exit on such a line."""
    with pytest.raises(SettingsError, match="write NAME read"):
        parse_grants(f"x read y; {wrong}")


def test_decisions_for_long_topics_are_not_cached() -> None:
    """Otherwise a device could fill the broker's memory with topics that it is denied."""
    access = AccessControlList(build_rules())
    for number in range(10):
        assert access.denies("boiler", "publish to", f"edgewater/batch/{number}" + "x" * 60_000)
        assert not access.denies("boiler", "publish to", f"edgewater/batch/{'x' * 300}{number}/boiler")
    assert not access._decisions


def test_decisions_for_many_topics_are_made_once_each(monkeypatch) -> None:
    access = AccessControlList(build_rules(mapped=["tele/#"]))
    topics = [f"tele/{number}" for number in range(21_000)]
    assert not any(access.denies("", "publish to", topic) for topic in topics)

    monkeypatch.delattr(acl, "filter_matches")
    assert not any(access.denies("", "publish to", topic) for topic in topics)


def test_full_cache_stays_bounded_and_decisions_stay_right(monkeypatch) -> None:
    monkeypatch.setattr(acl, "CACHED_BYTES_MAX", 10_000)
    access = AccessControlList(build_rules())
    for number in range(500):
        topic = f"edgewater/batch/{number}/boiler"
        assert [access.denies(user, "publish to", topic) for user in ("boiler", "pump")] == [False, True]
        assert sum(map(len, access._decisions.values())) < 100


def test_denial_alerts_are_rate_limited_and_the_list_of_users_is_bounded() -> None:
    clock = ManualClock(1000 * 10**6)
    refusals = DenialTracker(clock)
    for _ in range(130):
        refusals.record_denial("boiler", "publish to", "edgewater/batch/7/pump")
        clock.advance(1)
    fields = refusals.status_fields()
    assert (fields["refused"], fields["alarm_count"]) == (130, 3)
    assert fields["refused_names"] == [
        {"name": "boiler", "count": 130, "last": "publish to edgewater/batch/7/pump", "at": 1129}
    ]
    clock.advance(70)
    for number in range(1000):
        refusals.record_denial(f"thief-{number}", "read", "x" * 10_000)
    fields = refusals.status_fields()
    assert (len(fields["refused_names"]), fields["alarm_count"]) == (NAMES_MAX, 13)
    assert len(str(fields)) < 20_000


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        (MqttSettings(host="0.0.0.0"), r"does not listen on 0\.0\.0\.0; add --identity DIR"),
        (MqttSettings(host="192.0.2.7", port=0), r"plain text .* 192\.0\.2\.7"),
        (MqttSettings(local_port=1884), "belong to a broker with identity"),
        (MqttSettings(host="0.0.0.0", identity="nowhere"), r"nowhere/authorities\.pem"),
    ],
)
def test_embedded_broker_rejects_a_non_loopback_address_without_certificates(
    settings: MqttSettings, words: str
) -> None:
    with pytest.raises(SettingsError, match=words):
        run(None, settings)


@pytest.mark.parametrize(
    ("topic", "is_routine"),
    [("esphome/discover/esp-1", True), ("homeassistant/sensor/esp-1/config", True), ("other/sensor/t/state", False)],
)
def test_denied_discovery_message_of_a_firmware_is_not_reported(topic: str, is_routine: bool) -> None:
    assert is_routine_denial("publish to", topic) == is_routine
