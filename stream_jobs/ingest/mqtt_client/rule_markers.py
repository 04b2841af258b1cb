"""The topics by which a mapping asks Mosquitto what the generated access rules let it read.

Mosquitto grants every subscription, and then silently withholds what its `acl_file` denies. It does tell a client of
MQTT 5 whether a message may be published. So for each filter that a mapping may read, the generated rules let it
publish to a *marker*: the same filter under a prefix that nobody may read.
"""

MAPPING_USERS = ("service:mapping", "service/mapping", "")
"""The names that a mapping service has in the generated rules. It has none on the local port."""
ALLOWED_TOPIC = "$edgewater/rules/allowed"
DENIED_TOPIC = "$edgewater/rules/denied"
"""A broker that allows the one topic and denies the other has rules with markers."""
_PREFIX = "$edgewater/may-read/"
_ANY_LEVEL = "any-level"
_ANY_LEVELS = "/".join([_ANY_LEVEL] * 16)


def make_marker_filter(topic_filter: str) -> str:
    return _PREFIX + topic_filter


def make_marker_topic(topic_filter: str) -> str:
    """Return a topic that matches the markers of this filter and of wider ones, but not of narrower ones."""
    return _PREFIX + topic_filter.replace("+", _ANY_LEVEL).replace("#", _ANY_LEVELS)
