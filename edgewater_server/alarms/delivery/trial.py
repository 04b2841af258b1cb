"""Send a test notification to each address of a receiver (`edgewater alarms try`)."""

import secrets
from datetime import UTC, datetime

from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.definition.message_fields import FIELDS
from edgewater_server.alarms.receivers import deliver
from edgewater_server.alarms.receivers.destinations import Destination, split_receiver
from edgewater_server.alarms.receivers.failures import describe_delivery_error
from edgewater_server.alarms.receivers.notification import SENT, Notification

_TEXT = "Edgewater can reach you: alarms will arrive like this."


def send_trial(receiver: Receiver) -> list[tuple[str, str]]:
    """Return the label of each destination, and why the message did not arrive there or "" if it did."""
    fields = dict.fromkeys(FIELDS, "") | {"alarm": "try", "event": "try", "text": _TEXT}
    message_id = f"try-{secrets.token_hex(8)}"
    answers = []
    for label, settings in split_receiver(receiver):
        message = Notification(message_id, Destination(receiver.name, label), datetime.now(UTC), fields)
        try:
            [outcome] = deliver(settings, [message])
        except Exception as error:  # noqa: BLE001 - any error of a client library is a failed delivery
            answers.append((label, describe_delivery_error(error)))
        else:
            answers.append((label, "" if outcome == SENT else outcome.answer))
    return answers
