"""Deliver messages to one destination. Each protocol has a module, which is imported when it is first used.

notification.py     a message, and the outcome of its delivery
destinations.py     the addresses of each receiver
mail.py, chat.py    combine the messages into one text for people
smtp_client.py      connects to a mail server and logs in
apprise_log.py      finds out why a chat service has failed
webhook.py          posts each message
mqtt.py, kafka.py   connect to a broker
row_batch.py        holds many exported rows in one message, and encodes them
mqtt_rows.py, kafka_rows.py   publish such a batch, and any other message as a batch of one
kafka_formats.py    encodes rows as flat JSON or Avro
postgres.py         applies a batch to a table in PostgreSQL
postgres_columns.py chooses that table's types
mqtt_throttle.py    limits the rate of exported rows
kept_connection.py  keeps a producer open between batches
project_log.py      finds the log for a Kafka receiver without a server
file.py             appends each message as a line
python.py           calls a user's function with the list of messages
payloads.py         builds the JSON, texts and topics
tls.py              builds the TLS context
failures.py         describes errors without their secrets

Guarantees: each message carries an id that the receiver can use to drop duplicates. Redirects are never followed.

Limits: network operations time out after TIMEOUT_S, but web and mail servers get longer to confirm a message. A Python
function must enforce its own timeout.
"""

import importlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from types import ModuleType

from edgewater_server.alarms.definition.config_types import Receiver

from .notification import SENT, Notification, Outcome

__all__ = ["Transport", "check_connection", "deliver"]

Transport = Callable[[Receiver, Sequence[Notification]], Iterator[Outcome]]
"""A function like `deliver`. Each protocol's module has one named `send`."""
_MODULE_NAMES = {"http": "webhook", "kafka": "kafka_rows", "mqtt": "mqtt_rows"}


def deliver(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Send `messages` in order to the one address of `receiver`, and yield each outcome as soon as it is known.

    An exception means that the destination has failed. The messages without an outcome must then be sent again.
    After UnconfirmedError, the first of them may have arrived, or all of them if they were combined into one text.
    A batch of rows has an answer for each row, and may have pending ones even after its outcome.
    """
    module = _import_protocol(receiver)
    for is_single, group in itertools.groupby(messages, key=lambda message: message.rows is None):
        if is_single:
            yield from module.send(receiver, list(group))
            continue

        for message in group:
            module.send_rows(receiver, message.rows, message.made_at)
            yield SENT


def check_connection(receiver: Receiver) -> None:
    """Connect to the one address of `receiver`, and send nothing. Raise as `deliver()` does if that fails."""
    _import_protocol(receiver).check_connection(receiver)


def _import_protocol(receiver: Receiver) -> ModuleType:
    return importlib.import_module(f".{_MODULE_NAMES.get(receiver.kind, receiver.kind)}", __name__)
