"""Try each address of a receiver (`edgewater alarms try`)."""

import secrets
from datetime import UTC, datetime

from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.definition.message_fields import FIELDS
from edgewater_server.alarms.receivers import check_connection, deliver
from edgewater_server.alarms.receivers.destinations import Destination, split_receiver
from edgewater_server.alarms.receivers.failures import describe_delivery_error
from edgewater_server.alarms.receivers.notification import SENT, Notification

_TEXT = "Edgewater can reach you: alarms will arrive like this."


def explain_connect_only(receiver: Receiver) -> str | None:
    """Return why a test message would harm the receiver, or None if it can have one."""
    if receiver.text:
        # `over` is no safer than `text`: it could stop a pump during a real alarm.
        return "its commands switch something"
    if receiver.is_table_copy:
        return "it takes only the rows of its table"
    return None


def send_trial(receiver: Receiver) -> list[tuple[str, str]]:
    """Send a test message, or only connect. Return the label of each destination, and why it failed or else ""."""
    fields = dict.fromkeys(FIELDS, "") | {"alarm": "try", "event": "try", "text": _TEXT}
    message_id = f"try-{secrets.token_hex(8)}"
    answers = []
    for label, settings in split_receiver(receiver):
        message = Notification(message_id, Destination(receiver.name, label), datetime.now(UTC), fields)
        try:
            if explain_connect_only(receiver):
                check_connection(settings)
                outcome = SENT
            else:
                [outcome] = deliver(settings, [message])
        except Exception as error:  # noqa: BLE001 - any error of a client library is a failed delivery
            answers.append((label, describe_delivery_error(error)))
        else:
            answers.append((label, "" if outcome == SENT else outcome.answer))
    return answers
