"""Follow Sparkplug B's edge nodes, whose birth messages declare the names and datatypes of later metrics. No I/O.

Each message becomes the object that Sparkplug has as JSON: {"metrics": [{"name", "value", "timestamp"}]}. Births and
deaths add the metric ONLINE_METRIC.

Guarantees: an alias is resolved only while no birth can have been missed. A node may assign other aliases in every
birth, so they are not used across a gap in the node's sequence numbers, are forgotten at each new connection, and are
never stored. A message with an unknown alias raises MissingBirthError. If a message that was only overtaken closes the
gap, the aliases are valid again, and the result includes the messages that have overtaken it.

Limits: the births take about STATE_BYTES_MAX. Beyond that, the nodes that were seen least recently are forgotten.
"""

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from edgewater.errors import DecodeError, quote_value
from edgewater.limits import MIB
from stream_jobs.ingest.mappings.decoding.payloads import DEPTH_MAX, check_payload_size

from .sparkplug_protobuf import decode_name, has_ambiguous_sign, parse_sparkplug, read_value
from .sparkplug_sequence import NodeSequence

ONLINE_METRIC = "sparkplug/online"
STATE_BYTES_MAX = 128 * MIB
REBIRTH_INTERVAL_S = (5.0, 3600.0)
"""The first and the longest interval between requests to a node. It doubles for as long as they do not help."""
_NAME_CHARACTERS_MAX = 1024
_ENTRY_BYTES = 200
_QUALITY_DATATYPE = 3
"""Int32."""
_LEVELS = {"NBIRTH": 4, "NDATA": 4, "NDEATH": 4, "DBIRTH": 5, "DDATA": 5, "DDEATH": 5}
"""The message types that report something, with the number of levels of their topics."""


class MissingBirthError(DecodeError):
    """The message is valid, but cannot be decoded without a birth message that is not known."""


@dataclass(slots=True)
class _Birth:
    """The declarations of a node or device."""

    names: dict[int, str] = field(default_factory=dict)
    """Maps aliases to names."""
    datatypes: dict[str, int] = field(default_factory=dict)
    bytes: int = 0
    position: int = 0


class _EarlyMessage(NamedTuple):
    """A data message that waits for the messages that it has overtaken."""

    topic: str
    device: str
    payload: bytes


@dataclass(slots=True)
class _Node:
    bytes: int
    births: dict[str, _Birth] = field(default_factory=dict)
    """Maps each device to its birth. The node's own birth has the key ""."""
    bd_seq: int | None = None
    sequence: NodeSequence = field(default_factory=NodeSequence)
    early: dict[int, _EarlyMessage] = field(default_factory=dict)
    """The key is the message's position in the sequence."""
    last_position: int = 0
    last_digest: int = 0
    lost_because: str = "no birth that declares it has been received"
    request_at_s: float = 0.0
    request_interval_s: float = REBIRTH_INTERVAL_S[0]
    has_request_helped: bool = False
    """Whether data has been decoded since the last request. Silence does not tell, because a node may be slow."""

    def forget_aliases(self, reason: str) -> None:
        self.bd_seq = None
        self.lost_because = reason
        self.sequence.missing.clear()
        for birth in self.births.values():
            birth.names.clear()

    def get_birth(self, device: str, position: int) -> _Birth:
        """Return the declarations for the message at `position`, without aliases if another birth may apply."""
        birth = self.births.get(device) or _Birth()
        if self.sequence.is_complete(birth.position, position):
            return birth
        return _Birth(datatypes=birth.datatypes)


class SparkplugNodes:
    """Decodes the messages of all nodes. It must be given every message of a node, in order."""

    def __init__(self, payload_bytes_max: int) -> None:
        self._payload_bytes_max = payload_bytes_max
        self._nodes: OrderedDict[tuple[str, ...], _Node] = OrderedDict()
        """The key is the namespace, the group and the node's id."""
        self._bytes = 0
        self._needs_birth: tuple[str, ...] | None = None

    def forget_aliases(self) -> None:
        """Note that messages may have been missed, as when the connection was down."""
        for node in self._nodes.values():
            node.forget_aliases("a birth may have been missed while the connection was down")

    def cancel_rebirth(self) -> None:
        """Request no birth for the last message, because nobody needs its rows."""
        self._needs_birth = None

    def take_rebirth_topic(self, now_s: float) -> str | None:
        """Return the topic for a rebirth request, if the last message needed a birth and a request is due."""
        key, self._needs_birth = self._needs_birth, None
        if key is None or (node := self._nodes.get(key)) is None or now_s < node.request_at_s:
            return None

        first_s, longest_s = REBIRTH_INTERVAL_S
        if node.has_request_helped and now_s > node.request_at_s + node.request_interval_s:
            node.request_interval_s = first_s
        node.has_request_helped = False
        node.request_at_s = now_s + node.request_interval_s
        node.request_interval_s = min(2 * node.request_interval_s, longest_s)

        namespace, group, name = key
        return f"{namespace}/{group}/NCMD/{name}"

    def read(self, topic: str, payload: bytes) -> list[tuple[str, dict[str, Any]]]:
        """Return the message as (topic, object). A node's death also gives a death for each of its devices.

        Commands and the states of host applications give nothing. Raise DecodeError if the message is invalid.
        """
        self._needs_birth = None
        levels = topic.split("/")
        kind = levels[2] if len(levels) > 2 else ""
        is_host_state = "STATE" in levels[:2] and kind not in _LEVELS
        if kind in ("NCMD", "DCMD") or is_host_state or not payload:
            return []
        if len(levels) != _LEVELS.get(kind) or not all(levels) or not _is_topic_name(topic):
            raise DecodeError("the topic is not Sparkplug's spBv1.0/GROUP/TYPE/NODE[/DEVICE]")

        key = (*levels[:2], levels[3])
        device = "".join(levels[4:])
        node = self._get_node(key)
        if kind == "NDEATH":
            return self._read_node_death(key, node, self._parse(payload))

        previous_birth = node.births.get(device)
        if not kind.endswith("DATA"):
            # This comes before parsing, so that the old aliases do not outlive a birth that is unreadable.
            self._drop_births(node, [device] if device else [*node.births])

        is_repeated = hash(payload) == node.last_digest
        node.last_digest = hash(payload)
        message = self._parse_in_sequence(node, payload, is_first=kind == "NBIRTH", is_repeated=is_repeated)
        position = node.last_position
        if kind.endswith("BIRTH"):
            self._add_birth(node, device, message)
            if device and previous_birth is not None and previous_birth.position > position:
                # A newer birth has overtaken this one.
                node.births[device].names.clear()
                node.births[device].position = previous_birth.position

        birth = node.get_birth(device, position)
        try:
            metrics = _read_message(message, birth)
        except MissingBirthError as error:
            self._needs_birth = key
            if birth.names:
                node.has_request_helped = False  # The node uses an alias that its birth does not declare.
            reason = node.lost_because
            if node.sequence.missing and kind.endswith("DATA"):
                self._keep_early_message(node, position, _EarlyMessage(topic, device, payload))
                reason = "a message before it is missing; if that one still arrives, the rows of both are stored"
            raise MissingBirthError(
                f"{error}: {reason}; an MQTT mapping asks the node for its births, unless it has rebirth = false "
                "or the broker denies it the node's NCMD topic"
            ) from None

        if kind.endswith("DATA"):
            node.has_request_helped = True
        else:
            metrics.append(_make_metric(ONLINE_METRIC, kind != "DDEATH", _get_time(message)))
        return [(topic, {"metrics": metrics}), *self._read_early_messages(node)]

    def _keep_early_message(self, node: _Node, position: int, early: _EarlyMessage) -> None:
        if position not in node.early:
            node.early[position] = early
            self._count_bytes(node, len(early.payload))

    def _remove_early_message(self, node: _Node, position: int) -> _EarlyMessage:
        early = node.early.pop(position)
        self._count_bytes(node, -len(early.payload))
        return early

    def _read_early_messages(self, node: _Node) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield the early messages before which nothing is missing any more."""
        for position in sorted(node.early):
            if any(missing < position for missing in node.sequence.missing):
                break
            early = self._remove_early_message(node, position)
            try:
                metrics = _read_message(self._parse(early.payload), node.get_birth(early.device, position))
            except DecodeError:
                continue  # It has been a dead letter since it arrived.
            yield early.topic, {"metrics": metrics}

    def _count_bytes(self, node: _Node, size: int) -> None:
        node.bytes += size
        self._bytes += size

    def _parse(self, payload: bytes) -> Any:
        check_payload_size(payload, self._payload_bytes_max)
        return parse_sparkplug(payload)

    def _parse_in_sequence(self, node: _Node, payload: bytes, *, is_first: bool, is_repeated: bool) -> Any:
        """Parse the payload and set the node's `last_position`. Forget the aliases if messages are lost before it."""
        if not node.sequence.missing or is_first:
            for position in [*node.early]:
                self._remove_early_message(node, position)
        if is_first:
            node.sequence = NodeSequence()

        try:
            message = self._parse(payload)
        except DecodeError:
            if not is_repeated:
                node.sequence.skip()  # An unreadable message has a number too.
            if node.sequence.missing:
                node.forget_aliases("a birth may have been missed, as a message was unreadable")
            raise

        if is_repeated and not is_first:
            return message  # A redelivery keeps the position of the original.
        if not message.HasField("seq"):
            node.last_position = node.sequence.newest or 0
            return message

        node.last_position = node.sequence.place(message.seq, message.timestamp)
        if (lost := node.sequence.take_lost_position()) is not None:
            node.lost_because = f"a birth may have been missed, as there was a gap before seq {message.seq}"
            for device, birth in node.births.items():
                if birth.position < lost:
                    birth.names.clear()
                    if not device:
                        node.bd_seq = None
        return message

    def _read_node_death(self, key: tuple[str, ...], node: _Node, message: Any) -> list[tuple[str, dict[str, Any]]]:
        bd_seq = _find_bd_seq(message)
        if None not in (bd_seq, node.bd_seq) and not node.sequence.missing and bd_seq != node.bd_seq:
            return []  # The broker has noticed the end of an earlier connection, and the node is online again.

        namespace, group, name = key
        topics = [f"{namespace}/{group}/DDEATH/{name}/{device}" for device in node.births if device]
        self._drop_births(node, [*node.births])
        # The message is a will, so its timestamp is the time at which the node connected.
        offline = {"metrics": [_make_metric(ONLINE_METRIC, False, None)]}
        return [(topic, offline) for topic in (f"{namespace}/{group}/NDEATH/{name}", *topics)]

    def _get_node(self, key: tuple[str, ...]) -> _Node:
        while self._bytes > STATE_BYTES_MAX:
            self._bytes -= self._nodes.popitem(last=False)[1].bytes
        if (node := self._nodes.get(key)) is None:
            node = self._nodes[key] = _Node(4 * _ENTRY_BYTES + sum(map(len, key)))
            self._bytes += node.bytes
        self._nodes.move_to_end(key)
        return node

    def _drop_births(self, node: _Node, devices: list[str]) -> None:
        size = sum(node.births.pop(device).bytes for device in devices if device in node.births)
        self._count_bytes(node, -size)
        node.lost_because = "no birth that declares it has been received"

    def _add_birth(self, node: _Node, device: str, message: Any) -> None:
        birth = _Birth(bytes=2 * _ENTRY_BYTES + len(device), position=node.last_position)
        ambiguous = set()
        for name, metric in _list_declarations(message.metrics, "", 0):
            birth.datatypes[name] = metric.datatype
            birth.bytes += _ENTRY_BYTES + len(name)
            if metric.HasField("alias") and birth.names.setdefault(metric.alias, name) != name:
                ambiguous.add(metric.alias)
        for alias in ambiguous:
            del birth.names[alias]

        node.births[device] = birth
        self._count_bytes(node, birth.bytes)
        if not device:
            node.bd_seq = _find_bd_seq(message)


def _is_topic_name(topic: str) -> bool:
    """Return True if a rebirth request could be published beside this topic."""
    return len(topic) <= _NAME_CHARACTERS_MAX and topic.isprintable() and "+" not in topic and "#" not in topic


def _make_metric(name: str, value: object, timestamp: int | None) -> dict[str, Any]:
    return {"name": name, "value": value, "timestamp": timestamp}


def _get_time(message: Any) -> int | None:
    return int(message.timestamp) or None


def _find_bd_seq(message: Any) -> int | None:
    for metric in message.metrics:
        if metric.name == b"bdSeq":
            return int(metric.long_value or metric.int_value)
    return None


def _join_name(prefix: str, name: bytes) -> str:
    if len(prefix) + len(name) > _NAME_CHARACTERS_MAX:
        raise DecodeError(f"a Sparkplug metric has a name of more than {_NAME_CHARACTERS_MAX} characters")
    return prefix + decode_name(name)


def _list_members(metric: Any, depth: int) -> Any:
    """Return the members of a template instance. A definition has only default values, which nothing has measured."""
    if depth >= DEPTH_MAX:
        raise DecodeError(f"Sparkplug templates are nested deeper than {DEPTH_MAX} levels")
    return () if metric.template_value.is_definition else metric.template_value.metrics


def _list_declarations(metrics: Any, prefix: str, depth: int) -> Iterator[tuple[str, Any]]:
    for metric in metrics:
        if metric.name:
            name = _join_name(prefix, metric.name)
            yield name, metric
            if metric.HasField("template_value"):
                yield from _list_declarations(_list_members(metric, depth), f"{name}.", depth + 1)


def _resolve_name(metric: Any, birth: _Birth, prefix: str) -> str:
    if metric.name:
        return _join_name(prefix, metric.name)
    if not metric.HasField("alias"):
        raise DecodeError("a Sparkplug metric has neither a name nor an alias")
    name = birth.names.get(metric.alias)
    if name is None or not name.startswith(prefix):
        raise MissingBirthError(f"the name of Sparkplug alias {metric.alias} is not known")
    return name


def _read_message(message: Any, birth: _Birth) -> list[dict[str, Any]]:
    metrics = [*_read_metrics(message.metrics, birth, "", _get_time(message))]
    if message.body:
        metrics.append(_make_metric("body", message.body, None))
    return metrics


def _read_metrics(
    metrics: Any, birth: _Birth, prefix: str, outer_time: int | None, depth: int = 0
) -> Iterator[dict[str, Any]]:
    """Yield the metrics, with the members and parameters of a template instance named `instance.member`."""
    for metric in metrics:
        name = _resolve_name(metric, birth, prefix)
        time = _get_time(metric) or outer_time
        if metric.is_historical and not depth and not metric.timestamp:
            raise DecodeError(f"the historical Sparkplug metric {quote_value(name)} has no timestamp")

        if metric.is_null:
            yield _make_metric(name, None, time)
        elif metric.HasField("template_value"):
            yield from _read_metrics(_list_members(metric, depth), birth, f"{name}.", time, depth + 1)
            if not metric.template_value.is_definition:
                for parameter in metric.template_value.parameters:
                    value = read_value(parameter, parameter.datatype)
                    yield _make_metric(_join_name(f"{name}.", parameter.name), value, time)
        else:
            datatype = metric.datatype or birth.datatypes.get(name)
            if datatype is None and (has_ambiguous_sign(metric) or metric.bytes_value):
                raise MissingBirthError(f"the datatype of Sparkplug metric {quote_value(name)} is not known")
            yield _make_metric(name, read_value(metric, datatype or 0), time)

        for key, value in zip(metric.properties.keys, metric.properties.values, strict=False):
            if key == b"Quality":
                yield _make_metric(f"{name}.Quality", read_value(value, _QUALITY_DATATYPE), time)
