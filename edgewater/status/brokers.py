"""The status of the embedded MQTT broker, the embedded log, and a local Kafka cluster."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NotRequired, Self, TypedDict

import msgspec

from edgewater.settings.unmatched_names import WARNINGS_MAX
from edgewater.text.plurals import count_of

from .base import Count, Status, Time
from .conditions import Condition, make_warning
from .unread_topics import UnreadTopicEntry, list_unread_notes

_RECENT_DROP_S = 60.0
"""A broker is reported as dropping messages for this long after its last drop."""
_REFUSED_NAMED_MAX = 5


class DropEntry(TypedDict):
    at: Time
    text: str


class RefusedClientEntry(TypedDict):
    """A client that keeps being refused. `device` is empty if it is unknown, and `reason` includes the remedy."""

    address: str
    device: str
    reason: str
    count: Count
    revoked: bool
    cut_off: NotRequired[bool]
    only_warning: NotRequired[bool]


class JournalProblemEntry(TypedDict):
    mapping: str
    cause: str
    text: str


def is_warning(client: RefusedClientEntry) -> bool:
    """Return True if the refusal may be what the operator wants, as with a revoked certificate or a stranger."""
    return client["revoked"] or client.get("only_warning", False)


def describe_refusal(client: RefusedClientEntry) -> str:
    """Return a text such as "refuses 10.0.0.7 (last used by pump), which failed the TLS handshake: ..."."""
    device = f" (last used by {client['device']})" if client["device"] else ""
    verb = "disconnects" if client.get("cut_off") else "refuses"
    return f"{verb} {client['address']}{device}, which {client['reason']}"


class MqttStatus(Status):
    kind = "mqtt"

    host: str = ""
    port: Count = 0
    local_port: Count = 0
    connections: Count = 0
    messages_received: Count = 0
    bytes_received: Count = 0
    messages_sent: Count = 0
    bytes_waiting: Count = 0
    connections_refused: Count = 0
    subscribers_cut_off: Count = 0
    refused: Count = 0
    refused_names: Sequence[dict[str, Any]] = ()
    dropped: Count = 0
    last_drop: DropEntry | None = None
    handshakes_refused: Count = 0
    refused_clients: Sequence[RefusedClientEntry] = ()
    journal_problems: Sequence[JournalProblemEntry] = ()
    unread_topics: Sequence[UnreadTopicEntry] = ()

    def find_problems(self, part: str) -> Iterator[Condition]:
        yield from super().find_problems(part)

        if self.last_drop is not None and self.at - self.last_drop["at"] < _RECENT_DROP_S:
            text = f"drops messages: {self.last_drop['text']}"
            yield Condition(part, part, text, cause="drops", count=count_of(self.dropped, "time"))

        for entry in self.journal_problems:
            is_loss = entry["cause"] in ("journal-full", "journal-damaged")
            yield Condition(
                part, part, entry["text"], entry["cause"], name=entry["mapping"], at_once=True, is_single_loss=is_loss
            )

        clients = [client for client in self.refused_clients if not is_warning(client)]
        for client in clients[:_REFUSED_NAMED_MAX]:
            yield Condition(
                part,
                part,
                describe_refusal(client),
                cause=f"disconnects-{client['device']}" if client.get("cut_off") else "refuses",
                name=client["address"],
                count=count_of(client["count"], "time"),
                device=client["device"],
                mild=True,
                is_harmless=True,  # The device's own silence marks the pages that show it.
            )
        if (unnamed := len(clients) - _REFUSED_NAMED_MAX) > 0:
            text = f"refuses at least {count_of(unnamed, 'more client')}; its log names them"
            yield Condition(part, part, text, cause="refuses-more", mild=True, is_harmless=True)

    def find_warnings(self, part: str) -> Iterator[Condition]:
        yield from super().find_warnings(part)
        yield from list_unread_notes(part, self.unread_topics)

        for client in [*filter(is_warning, self.refused_clients)][:WARNINGS_MAX]:
            text = f"{part} {describe_refusal(client)} ({count_of(client['count'], 'time')})"
            yield make_warning(part, "client", client["address"], text, cause=client["device"] or "warning")

    def shift(self, offset_s: float) -> Self:
        last_drop = None if self.last_drop is None else {**self.last_drop, "at": self.last_drop["at"] + offset_s}
        return msgspec.structs.replace(super().shift(offset_s), last_drop=last_drop)


class LogStatus(Status):
    kind = "log"

    host: str = ""
    port: Count = 0
    directory: str = ""
    start_s: float = 0.0
    topics: Count = 0
    partitions: Count = 0
    bytes: Count = 0
    bytes_max: int = 0
    appends: Count = 0
    bytes_cut: Count = 0
    bytes_scanned: Count = 0
    files_set_aside: Count = 0
    records_expired: Count = 0
    bytes_expired: Count = 0
    compaction_passes: Count = 0
    compaction_records_removed: Count = 0
    compaction_bytes_removed: Count = 0
    compaction_batches_undecodable: Count = 0
    groups: Count = 0
    connections: Count = 0
    connections_max: Count = 0
    connections_idle: Count = 0
    connections_refused: Count = 0
    connections_stalled: Count = 0
    connections_unidentified: Count = 0
    requests: Count = 0
    requests_malformed: Count = 0
    requests_unsupported: Count = 0
    requests_failed: Count = 0
    bytes_incoming: Count = 0
    bytes_unsent: Count = 0
    sync_rounds: Count = 0
    sync_files: Count = 0
    sync_failures: Count = 0
    sync_seconds_total: float = 0.0
    sync_seconds_max: float = 0.0


class KafkaStatus(Status):
    """The status of `edgewater kafka run`. `ports`, `pids` and `ends` (exit counts) are keyed by node number."""

    kind = "kafka"

    host: str = ""
    port: Count = 0
    bootstrap_servers: str = ""
    settings: dict[str, Any] = msgspec.field(default_factory=dict)
    ports: dict[str, Count] = msgspec.field(default_factory=dict)
    pids: dict[str, Count] = msgspec.field(default_factory=dict)
    ends: dict[str, Count] = msgspec.field(default_factory=dict)
