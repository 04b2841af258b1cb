"""Derive the rules by which a mapping learns what Mosquitto lets it read; see `mqtt_client/rule_markers.py`."""

from collections.abc import Sequence

from stream_jobs.ingest.mqtt_client.rule_markers import ALLOWED_TOPIC, MAPPING_USERS, make_marker_filter

from .acl import ANY_USER, AclRule


def add_markers(rules: Sequence[AclRule]) -> list[AclRule]:
    """Return `rules`, and a marker for each that lets a mapping service read topics other than Edgewater's own."""
    readable = [
        rule for rule in rules if rule.access in ("read", "readwrite") and not rule.filter.startswith("edgewater/")
    ]
    markers = []
    for user in MAPPING_USERS:
        markers.append(AclRule(user, "write", ALLOWED_TOPIC))
        for rule in readable:
            if rule.user == user:
                markers.append(AclRule(user, "write", make_marker_filter(rule.filter)))
            elif rule.user == ANY_USER and user:
                markers.append(AclRule(user, "write", make_marker_filter(rule.filter.replace(ANY_USER, user))))
    return [*rules, *markers]
