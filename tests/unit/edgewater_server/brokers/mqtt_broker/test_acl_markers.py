"""Test that the markers in Mosquitto's access rules give nobody access to a message."""

from edgewater_server.brokers.mqtt_broker.acl import build_rules, parse_grants
from edgewater_server.brokers.mqtt_broker.acl_markers import add_markers


def test_markers_only_let_mapping_services_publish_to_topics_of_their_own():
    rules = build_rules(mapped=["#"], grants=parse_grants("%u read plant/%u/set; lamp read home/#"))
    markers = [rule for rule in add_markers(rules) if rule not in rules]

    assert {(rule.access, rule.filter.partition("/")[0]) for rule in markers} == {("write", "$edgewater")}
    assert {rule.user for rule in markers} == {"service:mapping", "service/mapping", ""}
    assert [rule.filter for rule in markers if rule.user == "service:mapping"] == [
        "$edgewater/rules/allowed",
        "$edgewater/may-read/#",
        "$edgewater/may-read/plant/service:mapping/set",
    ]
