"""Append messages to a file, as lines of JSON."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.delivery.notification import SENT, Notification, Outcome

from .payloads import build_payload

__all__ = ["send"]


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Append each message to the file."""
    for message in messages:
        with Path(receiver.places[0]).open("ab") as file:
            file.write(build_payload(receiver, message) + b"\n")
        yield SENT
