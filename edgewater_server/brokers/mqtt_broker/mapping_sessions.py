"""Keep a stored session for each mapping that reads from the broker of `edgewater up`.

The sessions follow the settings file, so they exist before the mapping service has started. A connected mapping sets
its filter itself, because only it knows when an edit takes effect. A new name with the topic of a mapping that is gone
is a rename, as in `stream_jobs/ingest/mappings/sources.py`.

Guarantees: only a client with the stack's key gets a session. Settings that cannot be loaded change no session. No
message goes both to a journal and to another service's mapping of the same name.

Limits: a removed mapping's session stays for REMOVAL_DELAY_S, in which it can finish, or the edit can be undone.
"""

import logging
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import msgspec

from edgewater.status.brokers import JournalProblemEntry
from edgewater.text.plurals import count_of
from stream_jobs.ingest.mappings.stack_journal import JOURNAL_SUFFIX, JournalAccess, list_journals
from stream_jobs.service_alerts import DataLoss

from .connection import ClientConnection
from .denied_publishes import DenialTracker
from .journal import Journal
from .router import Router
from .settings import MqttSettings
from .shared_wait import SharedWait
from .stored_session import StoredSession
from .wire.fields import Reason
from .wire.incoming import Connect

_log = logging.getLogger(__name__)
REMOVAL_DELAY_S = 60.0


@dataclass(frozen=True, slots=True)
class SessionSource:
    """`poll_topics` takes the broker's URL, and returns each MQTT mapping's filters, or None if none has changed."""

    access: JournalAccess
    poll_topics: Callable[[str], dict[str, tuple[str, ...]] | None]


class MappingSessions:
    """The stored sessions, by the names of their mappings. `on_change` is called when a journal may have begun."""

    def __init__(
        self,
        source: SessionSource,
        settings: MqttSettings,
        router: Router,
        shared_wait: SharedWait,
        denials: DenialTracker,
        on_change: Callable[[], None],
    ) -> None:
        self._source = source
        self._settings = settings
        self._router = router
        self._shared_wait = shared_wait
        self._denials = denials
        self._on_change = on_change
        self.sessions: dict[str, StoredSession] = {}
        self._url = ""
        self._topics: dict[str, tuple[str, ...]] = {}
        """The filters of each MQTT mapping. One that reads from other brokers has none."""

    def open(self, url: str) -> None:
        """Load the journals and the settings. The stack's services reach the broker at `url`."""
        self._url = url
        for path in list_journals(self._source.access.folder):
            self._topics[path.stem] = self._open_session(path.stem).journal.state.topics
        self._follow_settings()

    def _get_path(self, name: str) -> Path:
        return self._source.access.folder / f"{name}{JOURNAL_SUFFIX}"

    def _open_session(self, name: str) -> StoredSession:
        if name not in self.sessions:
            journal = Journal(self._get_path(name), preallocates=self._settings.sync_before_ack)
            self.sessions[name] = StoredSession(journal, self._settings, self._router, self._shared_wait)
        return self.sessions[name]

    def is_mapping(self, client: Connect) -> bool:
        return secrets.compare_digest((client.password or "").encode(), self._source.access.key.encode())

    def is_journaled(self, name: str) -> bool:
        """Return True if the stack stores this mapping's messages, now or once its mapping service is back."""
        if self._topics.get(name):
            return True

        # The mapping service may not have applied a removal yet.
        session = self.sessions.get(name)
        if session is None or session.connection is None:
            return False
        return bool(self._router.subscriptions.get_filters(session))

    def hand_over(self, name: str) -> None:
        """Leave a removed mapping's new messages to another service. Undoing the removal would store them again."""
        if name in self.sessions:
            self.sessions[name].replace_filters(())

    def attach(self, connection: ClientConnection) -> None:
        """Give a mapping its session. Its user name is the mapping's name."""
        self._follow_settings()
        name = connection.client.user or ""
        if name not in self._topics and name not in self.sessions:
            connection.close(Reason.SERVER_UNAVAILABLE)  # The mapping service is about to load the saved settings.
            return

        session = self._open_session(name)
        if session.connection is not None:
            session.connection.close(Reason.SESSION_TAKEN_OVER)
        connection.accept(session)
        session.attach(connection)

    def write(self) -> None:
        for session in self.sessions.values():
            session.write()

    def tick(self) -> None:
        """Follow the settings, and start the journals' maintenance. Call this once a second."""
        self._follow_settings()
        now_s = time.monotonic()
        for name, session in list(self.sessions.items()):
            # A change of the default broker applies only after a restart, so such a mapping may still be connected.
            if self._topics.get(name) or (name in self._topics and session.connection is not None):
                session.needed_at_s = now_s
            elif now_s - session.needed_at_s >= REMOVAL_DELAY_S:
                self._remove(name)

        for session in self.sessions.values():
            session.tick()

    async def wait_until_idle(self) -> None:
        """Journal the waiting messages, and wait for the syncs and compactions that have been requested."""
        self._shared_wait.end()
        for session in list(self.sessions.values()):
            await session.maintenance.wait_until_idle()

    def _follow_settings(self) -> None:
        if (topics := self._source.poll_topics(self._url)) is not None:
            self._topics = topics

        for name, filters in self._topics.items():
            if not filters:
                continue
            self._follow_rename(name, filters)
            session = self._open_session(name)
            if session.journal.state.topics != filters:
                session.journal.state = msgspec.structs.replace(
                    session.journal.state, topic=filters[0], more_topics=filters[1:]
                )
            if session.connection is None:
                for topic_filter in filters:
                    session.add_filter(topic_filter)
        self._on_change()

    def _follow_rename(self, name: str, filters: tuple[str, ...]) -> None:
        if name in self.sessions:
            return
        for former_name, session in self.sessions.items():
            if former_name not in self._topics and set(session.journal.state.topics) == set(filters):
                session.journal.rename(self._get_path(name))
                self.sessions[name] = self.sessions.pop(former_name)
                return

    def _remove(self, name: str) -> None:
        self._shared_wait.end()
        session = self.sessions.pop(name)
        if session.connection is not None:
            session.connection.close(Reason.ADMINISTRATIVE_ACTION)
        self._router.remove_subscriber(session)

        journal = session.journal
        journal.close()
        if journal.records:
            count = count_of(len(journal.records), "message")
            text = f"mapping {name} was removed, so its journal with {count} is deleted"
            self._denials.raise_alert(DataLoss(text, f"mapping {name}"))
        try:
            journal.path.unlink(missing_ok=True)
        except OSError as error:
            self._denials.raise_alert(f"cannot delete {journal.path}: {error.strerror}")

    def list_problems(self) -> list[JournalProblemEntry]:
        return [
            JournalProblemEntry(mapping=name, cause=cause, text=text)
            for name, session in self.sessions.items()
            for cause, text in session.find_problems(name)
        ]

    async def close(self) -> None:
        await self.wait_until_idle()
        for name, session in self.sessions.items():
            journal = session.journal
            await journal.finish()
            if journal.error and journal.records:
                count = count_of(len(journal.records), "message")
                _log.error("up to %s of mapping %s are lost: %s: %s", count, name, journal.path, journal.error)
