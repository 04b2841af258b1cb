"""The session of one mapping of `edgewater up`, which outlasts the mapping's connection and the broker's process.

Guarantees: a message stays in the journal until the mapping acknowledges it. It is sent with its time of arrival, and
always with the same packet id and message id, by which a mapping recognizes a repetition. Messages with QoS 0 take the
journal only when the mapping is away or behind. A message that waits to share a sync is neither written nor sent, so a
sensor that resends it after a crash doubles nothing. No message overtakes it.

Limits: once the journal is half full, publishers wait, but only for a mapping that makes progress. A full journal drops
the new messages that do not fit in its reserve, and that is reported for LOSS_REPORT_S.
"""

import asyncio
import time
from collections.abc import Collection, Iterator, Sequence
from typing import Protocol

import msgspec

from edgewater.errors import quote_value
from edgewater.status.conditions import LOSS_REPORT_S
from edgewater.system.clock import format_utc_minute
from edgewater.text.plurals import count_of
from stream_jobs.ingest.mqtt_client.packets import encode_arrival

from .busy_topics import TopicCounter
from .journal import (
    MESSAGE_OVERHEAD_BYTES,
    Journal,
    JournalState,
    get_message_id,
    get_number,
    measure_record,
    split_message,
)
from .journal_maintenance import JournalMaintenance
from .journal_reserve import JournalReserve
from .router import Router
from .settings import MqttSettings
from .shared_wait import SharedWait
from .subscriber_queues import PACKET_IDS, UNLIMITED, Offer, OutputStream, Subscriber, get_service_window
from .wire.fields import Reason
from .wire.incoming import Message, Subscription
from .wire.outgoing import encode_publish

SLOW_SYNC_S = 30.0
_UTF_8_BYTES_MAX = 4


class MappingConnection(OutputStream, Protocol):
    def close(self, code: Reason | None = None) -> None: ...


def _get_packet_id(number: int) -> int:
    return number % PACKET_IDS + 1


class StoredSession(Subscriber):
    def __init__(self, journal: Journal, settings: MqttSettings, router: Router, shared_wait: SharedWait) -> None:
        super().__init__(None, settings, time.monotonic)
        self.journal = journal
        self.maintenance = JournalMaintenance(journal)
        self.connection: MappingConnection | None = None
        self.needed_at_s = self._now()
        """When the settings last had this mapping."""
        self._router = router
        self._shared_wait = shared_wait
        self._waiting: list[Offer] = []
        self._waiting_bytes = 0
        self._sync_after_wait: asyncio.Future[None] | None = None
        self._reserve = JournalReserve(settings.journal_bytes_max, journal.records)
        self._dropped_topics = TopicCounter()
        self._in_flight_max = get_service_window(settings)
        self._in_flight = 0
        """How many of the journal's first records have been sent on this connection."""
        self._last_sent_number = journal.last_number
        self._last_number_at_tick = journal.last_number
        self._is_write_scheduled = self._is_send_scheduled = False
        if journal.unreadable_bytes:
            self._record_loss(damaged_bytes=journal.unreadable_bytes)

    # The connection and the filters

    def attach(self, connection: MappingConnection) -> None:
        self.connection = connection
        self._progress_at_s = self._now()
        self.send_queued()

    def detach(self) -> None:
        self.connection = None
        self._in_flight = 0
        self.release_publishers()

    def add_filter(self, topic_filter: str) -> None:
        """Keep the messages of this filter too, starting with the retained ones that the session has not had."""
        earlier_filters = list(self._router.subscriptions.get_filters(self))
        if topic_filter not in earlier_filters:
            subscription = Subscription(topic_filter, qos=1)
            self._router.subscriptions.add(self, subscription)
            self._router.send_retained(self, subscription, skipped=earlier_filters)

    def replace_filters(self, filters: Collection[str]) -> None:
        for topic_filter in filters:
            self.add_filter(topic_filter)
        for topic_filter in set(self._router.subscriptions.get_filters(self)).difference(filters):
            self._router.unsubscribe(self, topic_filter)

    # Messages

    @property
    def is_full(self) -> bool:
        is_half_full = 2 * self.queued_bytes >= self._settings.journal_bytes_max
        return is_half_full and self.connection is not None and not self.is_stalled

    def count_room(self, message_size: int) -> int:
        if self.connection is None:
            return UNLIMITED

        free_bytes = self._settings.journal_bytes_max / 2 - self.queued_bytes
        if free_bytes <= 0:
            return 0 if self.is_full else UNLIMITED
        # The size of a message counts the characters of its topic.
        return max(1, int(free_bytes / (MESSAGE_OVERHEAD_BYTES + _UTF_8_BYTES_MAX * message_size)))

    @property
    def queued_bytes(self) -> int:
        return self.journal.size + self._waiting_bytes

    def may_delay(self, topic: str) -> bool:
        return not topic.startswith("edgewater/")

    def offer_run(self, offers: Sequence[Offer]) -> None:
        first, _ = offers[0]
        if first.wait_s and self._try_wait(offers[0]):  # Such a message always comes alone.
            return

        if self._waiting and any(self.may_delay(message.topic) for message, _ in offers):
            self._shared_wait.end()
        self._take_run(offers)

    def _try_wait(self, offer: Offer) -> bool:
        """Keep a message until the shared wait ends. Return False if it is to be taken now."""
        message, _ = offer
        # A message with QoS 0 needs no sync, and waits only to keep its place.
        if not self.may_delay(message.topic) or not (message.qos or self._waiting):
            return False

        size = measure_record(message)
        if 2 * (self.queued_bytes + size) >= self._settings.journal_bytes_max:
            message.wait_s = 0.0  # It must not wait for another journal either, once this one has it.
            self._shared_wait.end()
            return False

        self._waiting.append(offer)
        self._waiting_bytes += size
        self._shared_wait.join(message.wait_s, self._on_wait_ended)
        return True

    def _on_wait_ended(self) -> None:
        offers, self._waiting = self._waiting, []
        self._waiting_bytes = 0
        self._take_run(offers)

        if (synced := self._sync_after_wait) is not None:
            self._sync_after_wait = None
            self.maintenance.request_sync().add_done_callback(lambda _: synced.set_result(None))

    def request_sync(self) -> asyncio.Future[None]:
        """Return a future that is done once the present messages are durable, including those that wait."""
        if not self._waiting:
            return self.maintenance.request_sync()

        if self._sync_after_wait is None:
            self._sync_after_wait = asyncio.get_running_loop().create_future()
        return self._sync_after_wait

    def _take_run(self, offers: Sequence[Offer]) -> None:
        """Append the messages to the journal, or send those that do not need it."""
        journal = self.journal
        bytes_max = self._settings.journal_bytes_max
        was_empty = not journal.records
        for message, delivery in offers:
            # Agents have their own spools, and their batches would fill the journal of a mapping of `#`.
            if message.skips_mappings or message.topic.startswith("edgewater/"):
                continue

            # A mapping stores a message with the retain flag, but does not take it for a sign of life.
            retain = message.is_repetition or (message.retain and delivery.keeps_retain)
            if not message.qos and self._try_send_directly(message, retain=retain):
                continue
            if journal.size < bytes_max or self._reserve.try_take(message.topic, measure_record(message)):
                journal.append(message, retain=retain)
            else:
                self._record_loss(dropped=1)
                self._dropped_topics.add(message.topic)

        if not journal.records:
            return
        if was_empty:
            self._progress_at_s = self._now()
        if not self._is_send_scheduled:
            # The runs of all connections in this iteration leave together, which a fleet's single messages need.
            self._is_send_scheduled = True
            asyncio.get_running_loop().call_soon(self._send_scheduled)
        self._schedule_write()

    def _send_scheduled(self) -> None:
        self._is_send_scheduled = False
        self.send_queued()

    def _try_send_directly(self, message: Message, *, retain: bool) -> bool:
        """Send a message with QoS 0 without the journal. Return False if the mapping is away or behind."""
        connection = self.connection
        if self._in_flight < len(self.journal.records):
            self.send_queued()
        if connection is None or not connection.is_writable or self._in_flight < len(self.journal.records):
            return False

        arrival = encode_arrival(message.arrived_us)
        connection.send(encode_publish(message.topic.encode(), message.payload, 0, arrival, retain=retain))
        self.sent += 1
        return True

    def on_pubacks(self, packet_ids: Sequence[int]) -> None:
        journal = self.journal
        in_flight = self._in_flight
        for packet_id in packet_ids:
            # Clients acknowledge in the order of delivery (MQTT 5, section 4.6).
            if in_flight and packet_id == _get_packet_id(get_number(journal.records[0])):
                journal.trim_first()
                in_flight -= 1
        if in_flight == self._in_flight:
            return

        # Renewing it right below the limit would give a busy topic a new share after each acknowledgement.
        if self._reserve.taken_bytes and 2 * journal.size < self._settings.journal_bytes_max:
            self._reserve.renew()
        self._in_flight = in_flight
        self._progress_at_s = self._now()
        self._schedule_write()
        self.send_queued()
        self.release_publishers()

    def send_queued(self) -> None:
        connection = self.connection
        if connection is None:
            return

        records = self.journal.records
        first = self._in_flight
        for index in range(first, min(len(records), self._in_flight_max)):
            if not connection.is_writable:
                break
            connection.send(self._encode_packet(records[index]))
            self._in_flight += 1

        if self._in_flight > first:
            self.sent += self._in_flight - first
            self._last_sent_number = max(self._last_sent_number, get_number(records[self._in_flight - 1]))

    def _encode_packet(self, record: bytes) -> bytes:
        number = get_number(record)
        topic, payload, arrived_us, retain = split_message(record)
        arrival = encode_arrival(arrived_us, get_message_id(record))
        duplicate = number <= self._last_sent_number
        return encode_publish(topic, payload, _get_packet_id(number), arrival, retain=retain, duplicate=duplicate)

    # The journal

    def _schedule_write(self) -> None:
        if not self._is_write_scheduled:
            self._is_write_scheduled = True
            asyncio.get_running_loop().call_soon(self.write)

    def write(self) -> None:
        if self._is_write_scheduled:
            self._is_write_scheduled = False
            self.journal.write()

    def tick(self) -> None:
        """Call this once a second. It syncs the messages that would be two seconds old by the next call."""
        self.release_publishers()
        self.maintenance.request_compaction()

        if self.journal.has_unsynced(self._last_number_at_tick):
            self.maintenance.request_sync()
        self._last_number_at_tick = self.journal.last_number

    def _get_recent_loss(self) -> JournalState:
        state = self.journal.state
        if time.time() - state.lost_at_s < LOSS_REPORT_S:
            return state
        return JournalState(state.topic, more_topics=state.more_topics)

    def _record_loss(self, *, dropped: int = 0, damaged_bytes: int = 0) -> None:
        loss = self._get_recent_loss()
        if not loss.dropped:
            self._dropped_topics = TopicCounter()
        self.journal.state = msgspec.structs.replace(
            loss,
            dropped=loss.dropped + dropped,
            damaged_bytes=loss.damaged_bytes + damaged_bytes,
            lost_at_s=time.time(),
        )

    def _describe_drops(self, name: str, loss: JournalState) -> str:
        text = (
            f"has lost {count_of(loss.dropped, 'message')} of mapping {name}, the last at "
            f"{format_utc_minute(loss.lost_at_s)}, because its journal was full"
        )
        if (busiest := self._dropped_topics.find_commonest()) is not None:
            text += f"; at least {busiest.count_min:,} of them had the topic {quote_value(busiest.topic)}"
        return (
            f"{text}; check that the mapping and the log work and that no sensor sends in a loop, or raise "
            "journal_bytes_max in [mqtt]"
        )

    def find_problems(self, name: str) -> Iterator[tuple[str, str]]:
        """Yield the cause and the text of each problem, for a mapping called `name`."""
        loss = self._get_recent_loss()
        if loss.dropped:
            yield "journal-full", self._describe_drops(name, loss)
        if loss.damaged_bytes:
            text = (
                f"may have lost messages of mapping {name}, because {count_of(loss.damaged_bytes, 'byte')} of its "
                "journal could not be read; check the disk, unless it was full or the power was cut"
            )
            yield "journal-damaged", text
        if self.journal.error:
            text = (
                f"cannot write {self.journal.path}: {self.journal.error}; until that is fixed, a restart loses the "
                f"messages that wait for mapping {name}"
            )
            yield "journal-unwritable", text
        if self.maintenance.busy_s > SLOW_SYNC_S:
            effect = "a power cut would lose its messages"
            if self._settings.sync_before_ack:
                effect = "its messages are not acknowledged"
            text = (
                f"has waited over {SLOW_SYNC_S:g} s for a sync of the journal of mapping {name}, so {effect}; "
                "check the disk"
            )
            yield "journal-slow", text
