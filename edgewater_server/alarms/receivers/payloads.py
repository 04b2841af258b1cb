"""Build the payload and the topic of a message."""

import json
from collections.abc import Mapping
from typing import Any

from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.definition.message_fields import fill_json_template, format_topic

from .notification import Notification


def get_template_fields(message: Notification) -> dict[str, str]:
    """Return the values that a placeholder can refer to."""
    return {"id": message.id, "time": message.made_at.isoformat(), **message.fields}


def build_document(receiver: Receiver, message: Notification) -> Any:
    """Return the JSON value of a message, in the receiver's own form if it has one."""
    fields = get_template_fields(message)
    if receiver.json is not None and not message.is_deletion:
        return fill_json_template(receiver.json, fields)
    return fields if message.document is None else message.document


def build_payload(receiver: Receiver, message: Notification) -> bytes:
    """Return the message as JSON, or the receiver's `text` or `over` value if it has those."""
    if message.topic and isinstance(message.document, str):
        return message.document.encode()
    if receiver.text or receiver.over:
        return (receiver.text if message.fields["event"] == "raised" else receiver.over).encode()
    return json.dumps(build_document(receiver, message), default=str, ensure_ascii=False).encode()


def locate_topic(receiver: Receiver, fields: Mapping[str, str]) -> tuple[str, str]:
    """Return the broker and the topic to which an MQTT receiver with one address sends a message with `fields`."""
    return receiver.server, format_topic(receiver.places[0], fields)
