"""Pass messages to a user's Python function."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from edgewater.errors import StopError, redact_url
from edgewater_server.alarms.definition.config_types import Receiver
from stream_jobs.jobs.loader import load_module

from .notification import SENT, Notification, Outcome
from .payloads import build_document


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Call the function once, with the list of all messages."""
    documents = [build_document(receiver, message) for message in messages]
    file, _, name = receiver.places[0].rpartition(":")
    try:
        # A receiver that was removed from the settings has no loaded function.
        function = receiver.function or getattr(load_module(Path(receiver.folder, file)), name)
        function(documents)
    except Exception as error:
        raise StopError(redact_url(f"{receiver.places[0]}: {type(error).__name__}: {error}")) from error
    yield from [SENT] * len(messages)
