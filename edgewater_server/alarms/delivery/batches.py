"""Choose the messages of one attempt from those that are due.

Guarantees: the messages of one alarm stay in order. A program also gets those of one key in order, so the last one
tells whether an alarm is open. The exception is a refused or unconfirmed message, which holds back no other alarm.

Limits: an attempt has at most BATCH_MESSAGES_MAX messages. Where keys take turns, each has at most KEY_MESSAGES_MAX new
ones and as many retried ones.
"""

from collections import Counter
from collections.abc import Callable, Mapping

from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.evaluation.occurrence import AlarmKey
from edgewater_server.alarms.receivers.notification import Notification

from .retries import Retry

BATCH_MESSAGES_MAX = 1000
KEY_MESSAGES_MAX = 10
_REFUSING_KINDS = ("http", "mqtt", "kafka")
"""These may refuse a start and accept its end, so they get one message of an alarm in each attempt."""


def choose_for_person(
    due: list[Notification], refusals: Mapping[str, Retry], now_s: float, is_limited: Callable[[Notification], bool]
) -> list[Notification]:
    """Return the messages to combine into one text. Those that are limited only accompany others."""
    fresh, retried = _split_by_refusal(due, refusals, now_s)

    # A combined message is refused as a whole, so a text that was refused is not combined with new ones.
    for messages in (fresh, retried):
        if not all(map(is_limited, messages)):
            # There may be more limited messages than fit, and they must not displace the others.
            batch = sorted(messages, key=is_limited)[:BATCH_MESSAGES_MAX]
            return sorted(batch, key=lambda message: message.is_late)
    return []


def choose_for_program(
    receiver: Receiver, due: list[Notification], refusals: Mapping[str, Retry], now_s: float
) -> list[Notification]:
    """Return the messages to send one after the other."""
    fresh, retried = _split_by_refusal(due, refusals, now_s)
    if receiver.kind in _REFUSING_KINDS:
        fresh = _postpone_followers(receiver, fresh)

    # A lamp gets only its state, a file takes a whole backlog at once, and `per_hour` counts attempts.
    if not (receiver.over or receiver.kind == "file" or receiver.per_hour):
        fresh, retried = _take_turns(fresh), _take_turns(retried)
    return [*retried, *fresh][:BATCH_MESSAGES_MAX]


def _split_by_refusal(
    due: list[Notification], refusals: Mapping[str, Retry], now_s: float
) -> tuple[list[Notification], list[Notification]]:
    """Return the new messages, and the refused ones that are due again. Their alarms' later messages are left out."""
    fresh: list[Notification] = []
    retried: list[Notification] = []
    refused_numbers: set[str] = set()
    for message in due:
        if message.number in refused_numbers:
            continue
        if (refusal := refusals.get(message.id)) is None:
            fresh.append(message)
            continue

        if now_s >= refusal.due_s:
            retried.append(message)
        if message.number:
            refused_numbers.add(message.number)
    return fresh, retried


def _postpone_followers(receiver: Receiver, messages: list[Notification]) -> list[Notification]:
    """Keep the first message of each alarm. If a second one has to wait, so do the later alarms of its key."""
    may_overtake: set[str] = set()
    if receiver.over:
        may_overtake = {message.number for message in messages}  # Its obsolete commands are dropped instead.
    elif receiver.per_hour:
        # An attempt for each alarm would use up the limit. So only the open alarm waits, which then still comes last.
        may_overtake = {message.number for message in messages if message.is_end}

    batch = []
    numbers: set[str] = set()
    waiting_keys: set[AlarmKey] = set()
    for message in messages:
        if not message.number:
            batch.append(message)
        elif message.number in numbers:
            waiting_keys.add(message.key)
        elif message.key not in waiting_keys or message.number in may_overtake:
            batch.append(message)
            numbers.add(message.number)
    return batch


def _take_turns(messages: list[Notification]) -> list[Notification]:
    """Keep the first KEY_MESSAGES_MAX messages of each alarm key, and all that are not about an alarm."""
    batch = []
    counts = Counter[AlarmKey]()
    for message in messages:
        if message.number:
            counts[message.key] += 1
            if counts[message.key] > KEY_MESSAGES_MAX:
                continue
        batch.append(message)
    return batch
