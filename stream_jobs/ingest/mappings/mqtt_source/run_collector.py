"""Turn each run of MQTT messages into collected rows or dead letters at once, unless the outbox covers it already.

A run is the messages of one read, and may be a single one. Those that have the shape which their topic has had before
are decoded together (`decoding/uniform_decoder.py`), and the others one by one.

Guarantees: however messages are divided into runs, they give the same rows in each device's order, the same dead
letters and the same acknowledgements. Different devices' messages may swap places.
"""

from collections.abc import Collection, Iterator, Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

from stream_jobs.ingest.mappings.decoding.decoded_items import UniformItems, make_picker
from stream_jobs.ingest.mappings.decoding.uniform_decoder import RUN_MESSAGES_MIN
from stream_jobs.ingest.mappings.source import SourceContext
from stream_jobs.ingest.mappings.writing.append_queue import EncodedRecord
from stream_jobs.ingest.mappings.writing.mapped_batch import PendingMessage
from stream_jobs.ingest.mqtt_client.packets import PublishRun

from .broker_session import BrokerSession
from .skipped_messages import SkippedMessages

_RECEIPT_AHEAD_US_MAX = 10_000
"""If the last time of receipt is further ahead than a run can take it, the clock has been set back."""


class Route(Enum):
    """How the messages of a run are decoded, and how the outbox covers them."""

    TOGETHER = auto()
    """Those of one shape are decoded together. If they come from a journal, the outbox has covered them all at once."""
    ALONE = auto()
    """They come from no journal, and each is decoded alone."""
    CHECKED = auto()
    """Each is decoded alone, after a check of whether the journal replays it, and which devices were erased since."""


class ReceivedRun(NamedTuple):
    """A run that is registered for its acknowledgements, and has its times."""

    run: PublishRun
    pending: PendingMessage
    arrivals_us: Sequence[int | None]
    received_us: Sequence[int]


class RunCollector:
    """Collects the runs of all sessions of one service."""

    def __init__(self, context: SourceContext, skipped: SkippedMessages) -> None:
        self._context = context
        self._skipped = skipped
        self._next_receipt_us = 0

    def collect(self, session: BrokerSession, run: PublishRun) -> None:
        """Queue the rows and dead letters of the run, and register it for its acknowledgements."""
        for received in self.receive(session, run):
            self.collect_received(session, received)

    def receive(self, session: BrokerSession, run: PublishRun) -> Iterator[ReceivedRun]:
        """Register the run, and yield its new messages. They stay unacknowledged until `collect_received()`."""
        count = len(run.topics)
        if run.duplicate and count > 1:  # Some may have been processed before, and others not.
            for index in range(count):
                yield from self.receive(session, PublishRun.of(run.get(index)))
            return

        arrivals_us = run.read_arrivals_us() if session.journal else ()
        pending = session.acknowledgements.on_run(run, arrivals_us)
        if pending is None:
            session.counts.redelivered += 1
            return

        received_us: Any = arrivals_us
        if not arrivals_us or not all(arrivals_us):
            received_us = self._assign_receipts_us(arrivals_us, count)
        yield ReceivedRun(run, pending, arrivals_us, received_us)

    def collect_received(self, session: BrokerSession, received: ReceivedRun) -> None:
        run, pending, arrivals_us, received_us = received
        if session.journal:
            self._context.rhythm.start_run(run.payloads)

        has_rows = False
        route = self._choose_route(session, run, arrivals_us)
        if route is Route.ALONE:
            for index, time_us in enumerate(received_us):
                has_rows |= self._collect_message(session, run, index, time_us, pending)
        elif route is Route.CHECKED:
            for index, time_us in enumerate(received_us):
                if arrivals_us[index]:
                    has_rows |= self._collect_checked(session, run, index, time_us, pending)
                else:
                    has_rows |= self._collect_message(session, run, index, time_us, pending)
        else:
            has_rows = self._collect_together(session, run, received_us, pending)

        pending.seal()
        if session.journal:
            self._context.rhythm.end_run(received_us[0], has_rows=has_rows)
        session.flush_schedule.on_message(
            self._context.clock.monotonic_s(),
            len(session.acknowledgements),
            qos=len(run.topics) - run.packet_ids.count(0),
            has_rows=has_rows,
        )

    def _assign_receipts_us(self, arrivals_us: Sequence[int | None], count: int) -> Sequence[int]:
        """Return a time from now on for each message that has no time of arrival. Equal times would hide the order."""
        first_us = self._context.clock.time_us()
        if first_us < self._next_receipt_us < first_us + _RECEIPT_AHEAD_US_MAX:
            first_us = self._next_receipt_us
        self._next_receipt_us = first_us + count
        if arrivals_us:
            return [arrived_us or first_us + index for index, arrived_us in enumerate(arrivals_us)]
        return range(first_us, first_us + count)

    def _choose_route(self, session: BrokerSession, run: PublishRun, arrivals_us: Sequence[int | None]) -> Route:
        """Return the run's route. The outbox covers a run that goes TOGETHER from now on, so it must be collected."""
        if len(run.topics) >= RUN_MESSAGES_MIN and self._admit_together(session, run, arrivals_us):
            return Route.TOGETHER
        return Route.CHECKED if arrivals_us else Route.ALONE

    def _admit_together(self, session: BrokerSession, run: PublishRun, arrivals_us: Sequence[int | None]) -> bool:
        """Return False if a message may need a decision of its own. Otherwise cover all of them in the outbox."""
        if run.retained or not all(arrivals_us) or not session.has_current_handler(run.topics):
            return False
        if not arrivals_us:
            return True

        earliest_us = min(filter(None, arrivals_us))
        outbox = self._context.outbox
        if outbox is not None:
            if outbox.erasures.find_erased_since(earliest_us):
                return False
            if packet_ids := [*filter(None, run.packet_ids)]:
                # A journal delivers its messages in order, so the first and the last stand for all.
                first = run.read_message_id(run.packet_ids.index(packet_ids[0]))
                last = run.read_message_id(run.packet_ids.index(packet_ids[-1]))
                if first is None or last is None or first[0] != last[0] or not outbox.marks.advance(first):
                    return False
                outbox.marks.advance(last)
        self._context.collector.note_arrival(earliest_us)
        return True

    def _collect_together(
        self, session: BrokerSession, run: PublishRun, received_us: Sequence[int], pending: PendingMessage
    ) -> bool:
        """Collect a run that has been admitted. Return True if it has rows."""
        has_rows = False
        for indexes, items in session.handler.split_run(run.topics, run.payloads, received_us):
            if items is not None:
                topics, times_us = run.topics, received_us
                if len(indexes) < len(topics):
                    topics, times_us = map(make_picker(indexes), (topics, times_us))
                if self._collect_items(session, topics, items, times_us, pending):
                    has_rows = True
                    continue

            for index in indexes:
                has_rows |= self._collect_message(session, run, index, received_us[index], pending)
        return has_rows

    def _collect_items(
        self,
        session: BrokerSession,
        topics: list[str],
        items: UniformItems,
        received_us: Sequence[int],
        pending: PendingMessage,
    ) -> bool:
        """Queue an item for each message. Return False, and queue nothing, if a sender may not write its device."""
        enrollment = self._context.enrollment if session.journal else None
        if enrollment is not None and enrollment.refuses_any(topics, items.devices, min(received_us)):
            return False

        session.handler.count_uniform(topics, items, received_us)
        self._context.collector.add_array(session.mapping, items, pending)
        if session.journal:
            self._context.rhythm.watch_uniform(items)
        self._skipped.record_all_stored(topics)
        return True

    def _collect_checked(
        self, session: BrokerSession, run: PublishRun, index: int, time_us: int, pending: PendingMessage
    ) -> bool:
        """Collect a journal's message, unless the outbox covers it already. Return True if it has rows."""
        context = self._context
        outbox = context.outbox
        erased = outbox.erasures.find_erased_since(time_us) if outbox else ()
        if not outbox or not (message_id := run.read_message_id(index)) or outbox.marks.advance(message_id):
            context.collector.note_arrival(time_us)
            return self._collect_message(session, run, index, time_us, pending, erased)

        # Its rows are dropped, but later messages may need what it tells the handler, such as Sparkplug's aliases.
        topic = run.topics[index]
        sender = context.enrollment.find_sender(topic, time_us) if context.enrollment else None
        handler = session.get_handler(topic)
        handler.handle(topic, run.payloads[index], time_us, retained=run.retained, erased=erased, sender=sender)
        session.counts.redelivered += 1
        context.flush_journaled()
        outbox.hold(pending)
        return False

    def _collect_message(
        self,
        session: BrokerSession,
        run: PublishRun,
        index: int,
        time_us: int,
        pending: PendingMessage,
        erased: Collection[str] = (),
    ) -> bool:
        """Decode one message, and queue its rows or its dead letter. Return True if it has rows.

        `erased` are the devices that have been erased since it arrived.
        """
        context = self._context
        topic = run.topics[index]
        payload = run.payloads[index]
        enrollment = context.enrollment if session.journal else None
        sender = enrollment.find_sender(topic, time_us) if enrollment else None
        handler = session.get_handler(topic)

        array = None
        if payload[:1] == b"[" and not (run.retained or erased):
            array = handler.handle_array(topic, payload, time_us, sender)
        if array is not None:
            context.collector.add_array(handler.mapping, array, pending)
            if session.journal:
                context.rhythm.watch_uniform(array)
            self._skipped.record_stored(topic)
            return True

        ignored_before = handler.counts.ignored
        items, dead_letters = handler.handle(
            topic, payload, time_us, retained=run.retained, erased=erased, sender=sender
        )
        if handler.counts.ignored == ignored_before:
            self._skipped.record_stored(topic)
        elif not (erased and handler.mapping.matches(topic)):
            self._skipped.record_skipped(session, topic, payload)

        for dead_letter in dead_letters:
            subjects = {item.device for item in items} or {handler.decoder.find_topic_device(topic)}
            context.queue_dead_letter(EncodedRecord("", topic, dead_letter, pending, time_us, tuple(subjects)))

        if not items and session.connection.connected and (request := handler.take_rebirth_request()):
            session.request_rebirth(*request, context.clock.monotonic_s())
        for item in items:
            context.collector.add(handler.mapping, item, pending)
        if session.journal:
            context.rhythm.watch_items(handler.mapping, items)
        return bool(items)
