"""Restart the reader of a Kafka topic that has failed, while all other mappings keep running.

Guarantees: the new reader continues as after a kill, so no row is lost or written twice. The failure stays a problem
until a reader has worked for STABLE_S, because a bad record fails a reader only after it has connected.

Limits: the delay before a restart doubles from one second to one minute.
"""

import logging
import math
from dataclasses import dataclass, field

from edgewater.errors import EdgewaterError
from edgewater.status.ingest import MappingEntry
from edgewater.system.backoff import Backoff
from edgewater.system.error_messages import make_printable
from stream_jobs.ingest.mappings.source import SourceThread

from .source import KafkaSource

_log = logging.getLogger(__name__)

STABLE_S = 10.0
_RESTART_S = (1.0, 60.0)
_ERROR_CHARACTERS_MAX = 500


@dataclass(slots=True)
class _Failure:
    definition: str
    """The version of the mapping that has failed."""
    reason: str = ""
    backoff: Backoff = field(default_factory=lambda: Backoff(*_RESTART_S))
    restart_at_s: float | None = None
    working_since_s: float = math.inf


class ReaderRestarts:
    """The failures of the Kafka mappings of one service."""

    def __init__(self, source: KafkaSource) -> None:
        self._source = source
        self._failures: dict[str, _Failure] = {}

    def has_failed(self, name: str) -> bool:
        """Return True if the mapping has failed, and has neither recovered nor been edited since."""
        failure = self._failures.get(name)
        handler = self._source.handlers.get(name)
        return failure is not None and handler is not None and failure.definition == handler.mapping.definition

    def list_failing_threads(self) -> list[SourceThread]:
        return [reader for name, reader in self._source.readers.items() if self.has_failed(name)]

    def tick(self, now_s: float) -> None:
        """Note new failures and recoveries, and restart the readers that are due."""
        self._failures = {name: failure for name, failure in self._failures.items() if self.has_failed(name)}
        for name, reader in [*self._source.readers.items()]:
            if reader.failure is not None:
                self._handle_failure(name, reader.failure, now_s)
            elif (failure := self._failures.get(name)) is not None:
                failure.restart_at_s = None
                failure.working_since_s = min(failure.working_since_s, now_s) if reader.ready else math.inf
                if now_s - failure.working_since_s >= STABLE_S or reader.state == "standby":
                    del self._failures[name]

    def _handle_failure(self, name: str, error: BaseException, now_s: float) -> None:
        failure = self._failures.setdefault(name, _Failure(self._source.handlers[name].mapping.definition))
        if failure.restart_at_s is None:
            failure.restart_at_s = now_s + failure.backoff.next_s()
            failure.working_since_s = math.inf

            is_expected = isinstance(error, EdgewaterError)
            reason = make_printable(str(error) if is_expected else repr(error))[:_ERROR_CHARACTERS_MAX]
            if reason != failure.reason:
                failure.reason = reason
                _log.error("mapping %s has failed: %s", name, reason, exc_info=None if is_expected else error)
        elif now_s >= failure.restart_at_s:
            failure.restart_at_s = None
            self._source.replace_reader(name)

    def add_to_entry(self, entry: MappingEntry) -> None:
        if self.has_failed(entry["mapping"]):
            reason = self._failures[entry["mapping"]].reason
            entry["problem"] = f"has failed and is being restarted, while its records wait in Kafka: {reason}"
            entry["outage"] = "its reader has failed"
