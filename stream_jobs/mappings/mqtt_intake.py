"""Turn each MQTT message into collected rows or a dead letter, unless the outbox covers it already."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from edgewater.system.clock import Clock
from stream_jobs.mqtt_client.persistent_session import SessionMessage

from .enrolled_devices import Enrollment
from .mqtt_source.broker_session import BrokerSession
from .outbox.outbox import Outbox
from .skipped_messages import SkippedMessages
from .writing.append_queue import EncodedRecord
from .writing.collector import BatchCollector
from .writing.log_writer import MappingLogWriter
from .writing.mapped_batch import PendingMessage

__all__ = ["MessageIntake"]


@dataclass(slots=True)
class MessageIntake:
    """`flush_journaled` passes the collected rows of journaled messages to the log writer."""

    clock: Clock
    collector: BatchCollector
    log_writer: MappingLogWriter
    skipped: SkippedMessages
    outbox: Outbox | None
    flush_journaled: Callable[[], None]
    enrollment: Enrollment | None = None

    def collect(
        self, session: BrokerSession, message: SessionMessage, pending: PendingMessage, arrived_us: int | None
    ) -> bool:
        """Decode the message, and queue its rows or its dead letter. Return True if it has rows."""
        time_us = arrived_us or self.clock.time_us()
        outbox = self.outbox if arrived_us else None
        erased = outbox.erasures.find_erased_since(time_us) if outbox else ()
        sender = self.enrollment.find_sender(message.topic, time_us) if self.enrollment and session.journal else None

        handler = session.get_handler(message.topic)
        if outbox and (message_id := message.read_message_id()) and not outbox.marks.advance(message_id):
            # Its rows are dropped, but later messages may need what it tells the handler, such as Sparkplug's aliases.
            handler.handle(
                message.topic, message.payload, time_us, retained=message.retained, erased=erased, sender=sender
            )
            session.counts.redelivered += 1
            self.flush_journaled()
            outbox.hold(pending)
            return False

        array = None
        if not (message.retained or erased):
            array = handler.handle_array(message.topic, message.payload, time_us, sender)
        if array is not None:
            self.collector.add_array(handler.mapping, array, pending)
            self.skipped.record_stored(message.topic)
            return True

        ignored_before = handler.counts.ignored
        items, dead_letters = handler.handle(
            message.topic, message.payload, time_us, retained=message.retained, erased=erased, sender=sender
        )
        if handler.counts.ignored == ignored_before:
            self.skipped.record_stored(message.topic)
        elif not (erased and handler.mapping.matches(message.topic)):
            self.skipped.record_skipped(session, message)

        for dead_letter in dead_letters:
            pending.left += 1
            self.log_writer.put(EncodedRecord("", message.topic, dead_letter, pending))

        if not items and session.connection.connected and (request := handler.take_rebirth_request()):
            session.connection.publish_qos0(*request)
        for item in items:
            self.collector.add(handler.mapping, item, pending)
        return bool(items)
