"""Follow the topic `edgewater.status` in a thread, so that `observe_stack()` includes the services of other machines.

    with follow_topic(directory, connection, reads_registry=True):
        observe_stack(directory)

Guarantees: a failure to read the topic is never raised. It becomes a problem in the report, and reading starts again.
"""

import contextlib
import functools
import logging
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError, RetryError
from edgewater.protocol.topics import LOG_STATUS
from edgewater.system.clock import SystemClock
from stream_jobs.presence.expectations import Expectations

from .observation import StackObservation
from .reader import REMOTE_SOURCES
from .topic_view import TopicReader, TopicView

if TYPE_CHECKING:
    from stream_jobs.kafka.connection import KafkaConnection

    from .expectations import ExpectationsCache

_log = logging.getLogger("edgewater.status")

_POLL_INTERVAL_S = 0.5
_RETRY_S = 2.0
_REFUSED_RETRY_S = 10.0
_START_TIMEOUT_S = 30.0


class ClusterFollower:
    """Reads the topic from its construction until `close()`. Any thread may call `merge()`.

    The registry is that of the lake of `registry_directory`. If that is None, every device counts as expected.
    """

    def __init__(self, open_reader: Callable[[], TopicReader], registry_directory: Path | None) -> None:
        self._open_reader = open_reader
        self._registry_directory = registry_directory
        self._view = TopicView(SystemClock())
        self._error = ""
        self._has_result = threading.Event()
        self._closing = threading.Event()
        threading.Thread(target=self._run, name="status follower", daemon=True).start()

    @functools.cached_property
    def _expectations(self) -> ExpectationsCache | None:
        # This imports pyarrow, which a reader without the registry does not need.
        from .expectations import ExpectationsCache

        return None if self._registry_directory is None else ExpectationsCache(self._registry_directory)

    def merge(self, local: StackObservation) -> StackObservation:
        """Return `local` with the services of other machines."""
        return self._view.merge(local, self._get_expectations, self._error)

    def _get_expectations(self) -> Expectations:
        return Expectations() if self._expectations is None else self._expectations.get()

    def wait_until_ready(self) -> None:
        """Wait until the topic has been read for the first time, or that has failed."""
        self._has_result.wait(_START_TIMEOUT_S)
        self._has_result.set()

    def note_registry_change(self) -> None:
        if self._expectations is not None:
            self._expectations.invalidate()

    def close(self) -> None:
        self._closing.set()

    def _run(self) -> None:
        while not self._closing.is_set():
            try:
                with contextlib.closing(self._open_reader()) as reader:
                    self._follow(reader)
            except Exception as error:  # noqa: BLE001 - it becomes a problem in the report, and is tried again
                if not (isinstance(error, EdgewaterError) or self._error):
                    _log.exception("reading %s failed", LOG_STATUS)
                self._error = str(error) or type(error).__name__
                self._has_result.set()
                self._closing.wait(_RETRY_S if isinstance(error, RetryError) else _REFUSED_RETRY_S)

    def _follow(self, reader: TopicReader) -> None:
        view = TopicView(SystemClock())
        while True:
            view.poll(reader)
            if view.is_ready:
                self._view = view
                self._error = ""
                self._has_result.set()
            if self._closing.wait(_POLL_INTERVAL_S):
                return


@contextlib.contextmanager
def follow_topic(directory: Path, connection: KafkaConnection, *, reads_registry: bool) -> Iterator[None]:
    """Add the cluster to the observations of `directory` during a `with` block."""
    from stream_jobs.kafka.client.status_topic import StatusReader

    follower = ClusterFollower(lambda: StatusReader(connection), directory if reads_registry else None)
    REMOTE_SOURCES[directory] = follower
    try:
        yield
    finally:
        del REMOTE_SOURCES[directory]
        follower.close()
