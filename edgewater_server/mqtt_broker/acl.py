"""Define the MQTT access control list (ACL), which the embedded broker evaluates and Mosquitto reads as a file.

    acl = AccessControlList(build_rules(mapped=["zigbee2mqtt/#"]))
    acl.denies("boiler-1", "publish to", "edgewater/batch/7/boiler-2")  # True
    acl.render_acl_file()  # the same rules as Mosquitto's acl_file

A user name is the common name of the client's certificate: a device id, or `service:ROLE`. A password file cannot
contain a colon, so there a service is `service/ROLE`. Neither form is a valid device id. Anonymous clients are those on
the second, local port.

Anything that no rule grants is denied. Rules are evaluated as in Mosquitto 2.0: a user's own rules come before the
patterns for all users (where `%u` stands for the user name), and within each group deny rules come first. Patterns do
not apply to a user name that contains `+` or `#`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from itertools import zip_longest
from typing import Literal, NamedTuple

from edgewater.errors import SettingsError, quoted
from edgewater.protocol.call_messages import ANSWER, CALL, WANTED
from edgewater.protocol.topics import ack_topic, shard_filters

from .subscriber_queues import matches

__all__ = ["Access", "Action", "Rule", "granted", "rules"]

Action = Literal["publish to", "read", "subscribe to"]
EVERY_NAME = "%u"
GRANTS_MAX = 1000
ANSWERS_MAX = 20_000
REMEMBERED_CHARACTERS_MAX = 200
_SERVICES = ("bridge", "gateway", "operator", "worker")
_ACCESS: dict[str, tuple[Action, ...]] = {
    "read": ("read",),
    "write": ("publish to",),
    "readwrite": ("read", "publish to"),
    "deny": (),
}
"""The actions that each of Mosquitto's access keywords allows."""
_OURS = "edgewater/#"
_FILTER = re.compile(r"(?:(?:[^+#/]*|\+)/)*(?:[^+#/]+|[+#])")


class Rule(NamedTuple):
    """One rule. `user` is a user name, "" for anonymous clients, or ANY_USER, whose `filter` may contain %u."""

    user: str
    access: str
    filter: str


def rules(*, mapped: Iterable[str] = (), grants: Iterable[Rule] = ()) -> list[Rule]:
    """Return the rules that devices and services need, followed by `grants`.

    `mapped` holds the topic filters that mappings subscribe to. Anonymous clients, such as third-party devices, may
    publish and read those topics, but none under `edgewater/`.
    """
    ack_prefix = ack_topic("x").removesuffix("x")
    acl_rules = [
        Rule(EVERY_NAME, "write", topic_filter.removesuffix("+") + EVERY_NAME) for topic_filter in shard_filters()
    ]
    acl_rules.append(Rule(EVERY_NAME, "read", ack_prefix + EVERY_NAME))
    acl_rules += [Rule(EVERY_NAME, "read", CALL + EVERY_NAME), Rule(EVERY_NAME, "read", WANTED + "+")]
    acl_rules.append(Rule(EVERY_NAME, "write", f"{ANSWER}+/{EVERY_NAME}"))
    for name in ("service:gateway", "service/gateway"):
        acl_rules += [
            Rule(name, "write", CALL + "+"),
            Rule(name, "write", WANTED + "+"),
            Rule(name, "read", ANSWER + "+/+"),
        ]
    mapped_filters = sorted(set(mapped))
    for name in ("service:bridge", "service/bridge"):
        acl_rules += [Rule(name, "read", topic_filter) for topic_filter in shard_filters()]
        acl_rules.append(Rule(name, "write", ack_prefix + "+"))
    for name in ("service:mapping", "service/mapping"):
        acl_rules += [Rule(name, "deny", _OURS), *(Rule(name, "read", topic_filter) for topic_filter in mapped_filters)]
    if mapped_filters:
        acl_rules += [
            Rule("", "deny", _OURS),
            *(Rule("", "readwrite", topic_filter) for topic_filter in mapped_filters),
        ]
    # The patterns apply to all users, so without these rules a service could publish as if it were a device.
    return (
        acl_rules + [Rule(f"service:{role}", "deny", f"edgewater/+/+/service:{role}") for role in _SERVICES] + [*grants]
    )


def granted(text: str) -> list[Rule]:
    """Parse the `grants` setting: rules of the form `NAME read|write|readwrite|deny FILTER`, separated by semicolons.

    Raise SettingsError for any other form. Also reject %c, which is the client id in Mosquitto's files, because clients
    can choose any id.
    """
    grants = []
    for entry in filter(None, map(str.strip, text.split(";"))):
        parts = entry.split(None, 2)
        if len(parts) != 3 or parts[1] not in _ACCESS or _FILTER.fullmatch(parts[2]) is None or "%c" in parts[2]:
            raise SettingsError(
                f"grants has {quoted(entry)}; write NAME read|write|readwrite|deny FILTER, as in "
                "'%u read plant/%u/set' (each device) or 'service:mapping read tele/#'"
            )
        grants.append(Rule(*parts))
    if len(grants) > GRANTS_MAX:
        raise SettingsError(f"grants has {len(grants)} rules; at most {GRANTS_MAX} are allowed")
    return grants


def _meet(first: str, second: str) -> bool:
    """Return True if some topic matches both filters."""
    if first.startswith("$") != second.startswith("$"):
        return False
    for pair in zip_longest(first.split("/"), second.split("/")):
        if "#" in pair:
            return True
        if None in pair or (pair[0] != pair[1] and "+" not in pair):
            return False
    return True


class Access:
    """Evaluates a list of ACL rules, with a cache of recent decisions."""

    def __init__(self, rules: Iterable[Rule]) -> None:
        """The order of `rules` does not affect any decision."""
        self._rules = tuple(rules)
        self._by_user: dict[str, list[Rule]] = {}
        for rule in self._rules:
            self._by_user.setdefault(rule.user, []).append(rule)
        self._remembered = lru_cache(ANSWERS_MAX)(self._refuses)

    def with_rules(self, more: Iterable[Rule]) -> Access:
        """Return a new list with these rules and `more`."""
        return Access((*self._rules, *more))

    def refuses(self, user: str, action: Action, topic: str) -> bool:
        """Return True unless the rules allow `user` ("" if anonymous) to perform `action` on `topic`.

        A subscription is allowed if the user may read some topic that matches it, so each delivered message must be
        checked again. `$share/GROUP/FILTER` is checked as FILTER.
        """
        # Long topics are not cached. They can have 64 KiB, and a denied client could send them to exhaust memory.
        return (self._remembered if len(topic) <= REMEMBERED_CHARACTERS_MAX else self._refuses)(user, action, topic)

    def _refuses(self, user: str, action: Action, topic: str) -> bool:
        user_rules = self._by_user.get(user, []) if user != EVERY_NAME else []
        patterns = [] if not user or "+" in user or "#" in user else self._by_user.get(EVERY_NAME, [])
        rule_groups = (user_rules, [rule._replace(filter=rule.filter.replace(EVERY_NAME, user)) for rule in patterns])
        if action == "subscribe to":
            requested = topic.split("/", 2)[-1] if topic.startswith("$share/") else topic
            readable = (rule.filter for group in rule_groups for rule in group if "read" in _ACCESS[rule.access])
            return not any(_meet(requested, topic_filter) for topic_filter in readable)
        for group in rule_groups:
            matching = [rule.access for rule in group if matches(topic, rule.filter)]
            if "deny" in matching:
                return True
            if any(action in _ACCESS[access] for access in matching):
                return False
        return True

    def text(self) -> str:
        """Return the text of an `acl_file` for Mosquitto 2.0."""
        lines = ["# Generated by Edgewater (edgewater_server/mqtt_broker/acl.py). What no line grants is refused."]
        # Mosquitto applies the lines before the first `user` line to anonymous clients.
        for user in sorted(self._by_user, key=lambda name: (name != "", name == EVERY_NAME)):
            headings = {"": "# Clients without a name.", EVERY_NAME: "# Every name; %u stands for it."}
            lines += ["", headings.get(user, f"user {user}")]
            keyword = "pattern" if user == EVERY_NAME else "topic"
            lines += [f"{keyword} {rule.access} {rule.filter}" for rule in self._by_user[user]]
        return "\n".join(lines) + "\n"
