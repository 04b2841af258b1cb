"""Who may publish and read what at an MQTT broker: one list of rules, for Mosquitto as a file and here as a function.

    access = Access(rules(mapped=["zigbee2mqtt/#"]))
    access.refuses("boiler-1", "publish to", "edgewater/batch/7/boiler-2")     True
    access.text()                                                         the same, as Mosquitto's acl_file

A name is the common name of a client's certificate: a device's id, or `service:ROLE`, which no device can be called.
A password file cannot hold a colon; there a service is `service/ROLE`, which no device can be called either. Clients
without a name are those of the second, local port.

What no rule grants is refused. Rules are evaluated as Mosquitto 2.0 does: those of the name before those of all names
(`%u` stands for the name), refusing ones first; a name with `+` or `#` has only rules of its own.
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
"""Mosquitto's word -> what it allows."""
_OURS = "edgewater/#"
_FILTER = re.compile(r"(?:(?:[^+#/]*|\+)/)*(?:[^+#/]+|[+#])")


class Rule(NamedTuple):
    """`user`: a name, EVERY_NAME (in whose filter %u stands for it), or "" for clients without one."""

    user: str
    access: str
    filter: str


def rules(*, mapped: Iterable[str] = (), grants: Iterable[Rule] = ()) -> list[Rule]:
    """What devices and services need, and `grants`; `mapped` are the filters that mappings subscribe to.

    Clients without a name, as third-party devices, publish and read what is mapped, and nothing of Edgewater's devices.
    """
    answers = ack_topic("x").removesuffix("x")
    found = [Rule(EVERY_NAME, "write", each.removesuffix("+") + EVERY_NAME) for each in shard_filters()]
    found.append(Rule(EVERY_NAME, "read", answers + EVERY_NAME))
    found += [Rule(EVERY_NAME, "read", CALL + EVERY_NAME), Rule(EVERY_NAME, "read", WANTED + "+")]
    found.append(Rule(EVERY_NAME, "write", f"{ANSWER}+/{EVERY_NAME}"))
    for name in ("service:gateway", "service/gateway"):
        found += [
            Rule(name, "write", CALL + "+"),
            Rule(name, "write", WANTED + "+"),
            Rule(name, "read", ANSWER + "+/+"),
        ]
    foreign = sorted(set(mapped))
    for name in ("service:bridge", "service/bridge"):
        found += [Rule(name, "read", each) for each in shard_filters()]
        found.append(Rule(name, "write", answers + "+"))
    for name in ("service:mapping", "service/mapping"):
        found += [Rule(name, "deny", _OURS), *(Rule(name, "read", each) for each in foreign)]
    if foreign:
        found += [Rule("", "deny", _OURS), *(Rule("", "readwrite", each) for each in foreign)]
    # Like every name, a service would have a device's topics below its own.
    return found + [Rule(f"service:{role}", "deny", f"edgewater/+/+/service:{role}") for role in _SERVICES] + [*grants]


def granted(text: str) -> list[Rule]:
    """The rules in a `grants` setting: `NAME read|write|readwrite|deny FILTER`, separated by semicolons.

    SettingsError for anything else, and for %c, a client id in Mosquitto's files: anybody may choose any."""
    found = []
    for entry in filter(None, map(str.strip, text.split(";"))):
        parts = entry.split(None, 2)
        if len(parts) != 3 or parts[1] not in _ACCESS or _FILTER.fullmatch(parts[2]) is None or "%c" in parts[2]:
            raise SettingsError(
                f"grants has {quoted(entry)}; write NAME read|write|readwrite|deny FILTER, as in "
                "'%u read plant/%u/set' (each device) or 'service:mapping read tele/#'"
            )
        found.append(Rule(*parts))
    if len(found) > GRANTS_MAX:
        raise SettingsError(f"grants has {len(found)} rules; at most {GRANTS_MAX} are allowed")
    return found


def _meet(one: str, other: str) -> bool:
    """Whether some topic matches both filters."""
    if one.startswith("$") != other.startswith("$"):
        return False
    for pair in zip_longest(one.split("/"), other.split("/")):
        if "#" in pair:
            return True
        if None in pair or (pair[0] != pair[1] and "+" not in pair):
            return False
    return True


class Access:
    """The rules, decided."""

    def __init__(self, rules: Iterable[Rule]) -> None:
        """Rules of one name, in any order."""
        self._rules = tuple(rules)
        self._by_user: dict[str, list[Rule]] = {}
        for rule in self._rules:
            self._by_user.setdefault(rule.user, []).append(rule)
        self._remembered = lru_cache(ANSWERS_MAX)(self._refuses)

    def with_rules(self, more: Iterable[Rule]) -> Access:
        """These, and `more`."""
        return Access((*self._rules, *more))

    def refuses(self, user: str, action: Action, topic: str) -> bool:
        """Whether no rule grants it to the name ("": none).

        A subscription is granted where some topic that matches it may be read; of what comes, each topic is asked for
        again. `$share/GROUP/FILTER` is asked for as FILTER.
        """
        # A topic may have 64 KiB, and whoever is refused may have sent it to fill the memory.
        return (self._remembered if len(topic) <= REMEMBERED_CHARACTERS_MAX else self._refuses)(user, action, topic)

    def _refuses(self, user: str, action: Action, topic: str) -> bool:
        own = self._by_user.get(user, []) if user != EVERY_NAME else []
        every = [] if not user or "+" in user or "#" in user else self._by_user.get(EVERY_NAME, [])
        lists = (own, [rule._replace(filter=rule.filter.replace(EVERY_NAME, user)) for rule in every])
        if action == "subscribe to":
            wanted = topic.split("/", 2)[-1] if topic.startswith("$share/") else topic
            readable = (rule.filter for among in lists for rule in among if "read" in _ACCESS[rule.access])
            return not any(_meet(wanted, topic_filter) for topic_filter in readable)
        for among in lists:
            matching = [rule.access for rule in among if matches(topic, rule.filter)]
            if "deny" in matching:
                return True
            if any(action in _ACCESS[access] for access in matching):
                return False
        return True

    def text(self) -> str:
        """The text of an `acl_file` for Mosquitto 2.0."""
        lines = ["# Generated by Edgewater (edgewater_server/mqtt_broker/acl.py). What no line grants is refused."]
        # Lines above the first `user` are for clients without a name.
        for user in sorted(self._by_user, key=lambda name: (name != "", name == EVERY_NAME)):
            head = {"": "# Clients without a name.", EVERY_NAME: "# Every name; %u stands for it."}
            lines += ["", head.get(user, f"user {user}")]
            word = "pattern" if user == EVERY_NAME else "topic"
            lines += [f"{word} {rule.access} {rule.filter}" for rule in self._by_user[user]]
        return "\n".join(lines) + "\n"
