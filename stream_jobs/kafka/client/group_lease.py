"""Find out whether a member's assignment is still in force, for work that has no other fence.

kafka-python does not say when heartbeats go unanswered, so a thread asks the group's coordinator for its members.

Limits: it uses one thread and one request a second, from `start()` on.
"""

import contextlib
import logging
import threading
import time
from typing import Any

from edgewater.errors import RetryError, StopError

from .connecting import RECONNECT_BACKOFF_MAX_MS, create_client
from .health import parse_group
from .kafka_python import KafkaAdminClient, translating_errors
from .membership import HEARTBEATS_PER_SESSION, MemberSettings

_log = logging.getLogger(__name__)

_INTERVAL_S = 1.0


class GroupLease:
    """A lease that ends before the coordinator can expel a member whose heartbeats were on time until a cut."""

    def __init__(self, settings: MemberSettings) -> None:
        self._settings = settings
        self._assignment = b""
        self._ends_at_s = 0.0
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="lease", daemon=True)

    @property
    def is_held(self) -> bool:
        return time.monotonic() < self._ends_at_s

    def note_assignment(self, assignment: bytes) -> None:
        """Begin the lease of an assignment that has just arrived. Any thread may call this."""
        self._assignment = assignment
        self._extend(time.monotonic())

    def start(self) -> None:
        """Keep renewing the lease. Further calls do nothing."""
        if self._thread.ident is None:
            self._thread.start()

    def close(self) -> None:
        self._stopping.set()

    def _extend(self, confirmed_at_s: float) -> None:
        # The session counts from the last heartbeat, which may be a whole interval older than the confirmation.
        session_s = self._settings.session_timeout_s
        heartbeat_at_s = confirmed_at_s - session_s / HEARTBEATS_PER_SESSION
        self._ends_at_s = max(self._ends_at_s, heartbeat_at_s + session_s)

    def _run(self) -> None:
        settings = self._settings
        last_error = ""
        while not self._stopping.is_set():
            try:
                admin = create_client(
                    KafkaAdminClient,
                    settings.connection,
                    client_id=settings.client_id,
                    request_timeout_ms=round(settings.session_timeout_s * 1000),
                    reconnect_backoff_max_ms=RECONNECT_BACKOFF_MAX_MS,
                )
                with translating_errors(f"asking about group {settings.group}"), contextlib.closing(admin):
                    while not self._stopping.is_set():
                        self._renew(admin)
                        self._stopping.wait(_INTERVAL_S)
            except (RetryError, StopError) as error:
                if str(error) != last_error:
                    _log.warning("%s", error)
                last_error = str(error)
                self._stopping.wait(_INTERVAL_S)

    def _renew(self, admin: Any) -> None:
        name = self._settings.group
        asked_at_s = time.monotonic()
        group = parse_group(name, admin.describe_groups([name])[name])
        member = next((member for member in group.members if member.name == self._settings.name), None)
        if member is None:
            return

        # Kafka shows no assignments during a rebalance, and a member whose lease has ended may have missed one.
        is_confirmed = member.share == self._assignment if group.state == "Stable" else self.is_held
        if is_confirmed:
            self._extend(asked_at_s)
