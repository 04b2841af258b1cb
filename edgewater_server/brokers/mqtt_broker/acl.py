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

The embedded broker evaluates the topics of controls itself. Mosquitto's file has no patterns for names and cannot deny
only publishing, so `build_command_rules()` comes as close as it can.

The embedded broker refuses the connection of a person (`user:NAME`). Mosquitto's file cannot select names by prefix, so
there the patterns apply to a person too. They cover only topics that end in that name, which no service accepts.
"""

import re
from collections.abc import Iterable, Sequence
from sys import getsizeof
from typing import Literal, NamedTuple, cast

from edgewater.errors import SettingsError, quote_value
from edgewater.limits import MIB
from edgewater.protocol.call_messages import CALL_TOPIC_PREFIX, DISCOVERY_TOPIC_PREFIX, REPLY_TOPIC_PREFIX
from edgewater.protocol.names import get_gateway
from edgewater.protocol.topic_filters import filter_matches, filters_overlap
from edgewater.protocol.topics import DESIRED_TOPIC_PREFIX, REPORTED_TOPIC_PREFIX, ack_topic, shard_filters
from edgewater.system.cache_budget import ENTRY_BYTES, CacheBudget, measure_bytes

from .command_topics import COMMAND_SENDERS, CommandTopic, select_own_commands

Access = Literal["read", "write", "readwrite", "deny"]
Action = Literal["publish to", "read", "subscribe to"]
ANY_USER = "%u"
MAPPING_SERVICES = ("service:mapping", "service/mapping")
GRANTS_MAX = 1000
CACHED_BYTES_MAX = 48 * MIB
CACHED_TOPIC_CHARACTERS_MAX = 200
_SERVICES = ("bridge", "controller", "gateway", "import", "operator", "worker")
_ACTIONS_BY_ACCESS: dict[Access, tuple[Action, ...]] = {
    "read": ("read",),
    "write": ("publish to",),
    "readwrite": ("read", "publish to"),
    "deny": (),
}
"""The actions that each of Mosquitto's access keywords allows."""
_EDGEWATER_TOPICS = "edgewater/#"
_FILTER = re.compile(r"(?:(?:[^+#/]*|\+)/)*(?:[^+#/]+|[+#])")


class AclRule(NamedTuple):
    """One rule. `user` is a user name, "" for anonymous clients, or ANY_USER, whose `filter` may contain %u."""

    user: str
    access: Access
    filter: str


def build_rules(*, mapped: Iterable[str] = (), grants: Iterable[AclRule] = ()) -> list[AclRule]:
    """Return the rules that devices and services need, followed by `grants`.

    `mapped` holds the topic filters that mappings subscribe to. Anonymous clients, such as third-party devices, may
    publish and read those topics, but none under `edgewater/`.
    """
    ack_prefix = ack_topic("x").removesuffix("x")
    acl_rules = [
        AclRule(ANY_USER, "write", topic_filter.removesuffix("+") + ANY_USER) for topic_filter in shard_filters()
    ]
    acl_rules.append(AclRule(ANY_USER, "read", ack_prefix + ANY_USER))
    acl_rules += [
        AclRule(ANY_USER, "read", CALL_TOPIC_PREFIX + ANY_USER),
        AclRule(ANY_USER, "read", DISCOVERY_TOPIC_PREFIX + "+"),
    ]
    acl_rules.append(AclRule(ANY_USER, "write", f"{REPLY_TOPIC_PREFIX}+/{ANY_USER}"))
    for name in ("service:gateway", "service/gateway"):
        acl_rules += [
            AclRule(name, "write", CALL_TOPIC_PREFIX + "+"),
            AclRule(name, "write", DISCOVERY_TOPIC_PREFIX + "+"),
            AclRule(name, "read", REPLY_TOPIC_PREFIX + "+/+"),
        ]
    acl_rules += [
        AclRule(ANY_USER, "write", REPORTED_TOPIC_PREFIX + ANY_USER),
        AclRule(ANY_USER, "read", DESIRED_TOPIC_PREFIX + ANY_USER),
    ]
    for name in ("service:controller", "service/controller"):
        acl_rules += [
            AclRule(name, "read", REPORTED_TOPIC_PREFIX + "+"),
            AclRule(name, "write", DESIRED_TOPIC_PREFIX + "+"),
        ]
    mapped_filters = sorted(set(mapped))
    for name in ("service:bridge", "service/bridge"):
        acl_rules += [AclRule(name, "read", topic_filter) for topic_filter in shard_filters()]
        acl_rules.append(AclRule(name, "write", ack_prefix + "+"))
    for name in ("service:import", "service/import"):
        acl_rules += [AclRule(name, "write", topic_filter) for topic_filter in shard_filters()]
        acl_rules.append(AclRule(name, "read", ack_prefix + "+"))
    for name in MAPPING_SERVICES:
        acl_rules += [
            AclRule(name, "deny", _EDGEWATER_TOPICS),
            *(AclRule(name, "read", topic_filter) for topic_filter in mapped_filters),
        ]
    if mapped_filters:
        acl_rules += [
            AclRule("", "deny", _EDGEWATER_TOPICS),
            *(AclRule("", "readwrite", topic_filter) for topic_filter in mapped_filters),
        ]
    # The patterns apply to all users, so without these rules a service could publish as if it were a device.
    return (
        acl_rules
        + [AclRule(f"service:{role}", "deny", f"edgewater/+/+/service:{role}") for role in _SERVICES]
        + [*grants]
    )


def build_command_rules(commands: Iterable[CommandTopic], logins: Sequence[str]) -> list[AclRule]:
    """Return Mosquitto's rules for the topics of controls. A pattern of devices applies to those in `logins`."""
    rules = []
    for command in commands:
        rules += [AclRule(sender, "write", command.sender_filter) for sender in COMMAND_SENDERS]
        for user in (get_gateway(command.device) or command.device, *logins):
            # A filter for a pattern of children would include the commands of other gateways.
            if (own := command.narrow(user)) and "+" not in own.filter:
                rules.append(AclRule(user, "read", own.filter))
    return list(dict.fromkeys(rules))


def parse_grants(text: str) -> list[AclRule]:
    """Parse the `grants` setting: rules of the form `NAME read|write|readwrite|deny FILTER`, separated by semicolons.

    Raise SettingsError for any other form. Also reject %c, which is the client id in Mosquitto's files, because clients
    can choose any id.
    """
    grants = []
    for entry in filter(None, map(str.strip, text.split(";"))):
        parts = entry.split(None, 2)
        if (
            len(parts) != 3
            or parts[1] not in _ACTIONS_BY_ACCESS
            or _FILTER.fullmatch(parts[2]) is None
            or "%c" in parts[2]
        ):
            raise SettingsError(
                f"grants has {quote_value(entry)}; write NAME read|write|readwrite|deny FILTER, as in "
                "'%u read plant/%u/set' (each device) or 'service:mapping read tele/#'"
            )
        user, access, topic_filter = parts
        grants.append(AclRule(user, cast("Access", access), topic_filter))
    if len(grants) > GRANTS_MAX:
        raise SettingsError(f"grants has {len(grants)} rules; at most {GRANTS_MAX} are allowed")
    return grants


class AccessControlList:
    """Evaluates a list of ACL rules, with a cache of decisions."""

    def __init__(
        self, rules: Iterable[AclRule], login_rules: Sequence[AclRule] = (), commands: Sequence[CommandTopic] = ()
    ) -> None:
        """The order of rules does not affect any decision. `login_rules` let nobody publish another's command."""
        self._rules = tuple(rules)
        self._login_rules = frozenset(login_rules).difference(self._rules)
        self._commands = commands
        self._by_user: dict[str, list[AclRule]] = {}
        for rule in (*self._rules, *login_rules):
            self._by_user.setdefault(rule.user, []).append(rule)
        self._decisions: dict[tuple[str, Action], dict[str, bool]] = {}
        self._budget = CacheBudget(CACHED_BYTES_MAX, [self._decisions])

    def with_rules(self, login_rules: Sequence[AclRule], commands: Sequence[CommandTopic] = ()) -> AccessControlList:
        """Return a new list with the same `rules`, and these rules of password users and topics of controls."""
        return AccessControlList(self._rules, login_rules, commands)

    def is_command(self, topic: str) -> bool:
        return any(command.matches(topic) for command in self._commands)

    def denies(self, user: str, action: Action, topic: str) -> bool:
        """Return True unless the rules allow `user` ("" if anonymous) to perform `action` on `topic`.

        A subscription is allowed if the user may read some topic that matches it, so each delivered message must be
        checked again. `$share/GROUP/FILTER` is checked as FILTER.
        """
        key = user, action
        try:
            return self._decisions[key][topic]
        except KeyError:
            is_denied = self._evaluate(user, action, topic)

        # Long topics are not cached. They can have 64 KiB, and a denied client could send them to exhaust memory.
        if len(topic) <= CACHED_TOPIC_CHARACTERS_MAX and self._budget.admit():
            by_topic = self._decisions.setdefault(key, {})
            by_topic[topic] = is_denied
            if len(by_topic) == 1:
                self._budget.charge(ENTRY_BYTES + measure_bytes(key) + getsizeof(by_topic))
            self._budget.charge(ENTRY_BYTES + getsizeof(topic))
        return is_denied

    def _list_user_rules(self, user: str, action: Action, topic: str) -> list[AclRule]:
        """Return the user's own rules, with what the controls add to them or take away for this action."""
        rules = self._by_user.get(user, []) if user != ANY_USER else []
        if action == "subscribe to":
            own_commands = select_own_commands(self._commands, user)
            return rules + [AclRule(user, "read", topic if own.matches(topic) else own.filter) for own in own_commands]
        if user in COMMAND_SENDERS and any(command.may_match(topic) for command in self._commands):
            return [*rules, AclRule(user, "write", topic)]
        if not self.is_command(topic):
            return rules

        if any(own.matches(topic) for own in select_own_commands(self._commands, user)):
            return [*rules, AclRule(user, "read", topic)]
        if action == "read":
            return rules
        # A login named `plant` has all of `plant/#`, which may include the commands of other devices.
        return [rule for rule in rules if rule not in self._login_rules]

    def _evaluate(self, user: str, action: Action, topic: str) -> bool:
        user_rules = self._list_user_rules(user, action, topic)
        patterns = [] if not user or "+" in user or "#" in user else self._by_user.get(ANY_USER, [])
        rule_groups = (user_rules, [rule._replace(filter=rule.filter.replace(ANY_USER, user)) for rule in patterns])
        if action == "subscribe to":
            requested = topic.split("/", 2)[-1] if topic.startswith("$share/") else topic
            readable = (
                rule.filter for group in rule_groups for rule in group if "read" in _ACTIONS_BY_ACCESS[rule.access]
            )
            return not any(filters_overlap(requested, topic_filter) for topic_filter in readable)
        for group in rule_groups:
            matching = [rule.access for rule in group if filter_matches(rule.filter, topic)]
            if "deny" in matching:
                return True
            if any(action in _ACTIONS_BY_ACCESS[access] for access in matching):
                return False
        return True

    def render_acl_file(self) -> str:
        """Return the text of an `acl_file` for Mosquitto 2.0."""
        lines = [
            "# Generated by Edgewater (edgewater_server/brokers/mqtt_broker/acl.py). What no line grants is refused."
        ]
        # Mosquitto applies the lines before the first `user` line to anonymous clients.
        for user in sorted(self._by_user, key=lambda name: (name != "", name == ANY_USER)):
            headings = {"": "# Clients without a name.", ANY_USER: "# Every name; %u stands for it."}
            lines += ["", headings.get(user, f"user {user}")]
            keyword = "pattern" if user == ANY_USER else "topic"
            lines += [f"{keyword} {rule.access} {rule.filter}" for rule in self._by_user[user]]
        return "\n".join(lines) + "\n"
