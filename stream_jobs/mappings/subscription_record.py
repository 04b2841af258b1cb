"""Remember across restarts which topic filters a mapping has in its session at a broker.

A persistent session keeps every filter that was ever subscribed to, and MQTT cannot list them. After the mapping's
topic is edited, many brokers would deliver a message once for the old filter and once for the new one.

Guarantees: a filter is recorded before it is subscribed to, and until the broker has confirmed its removal.

Limits: the record is a file in the run directory. Without one, filters from earlier runs are not known.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.atomic_files import Sync, open_replacement

__all__ = ["SubscriptionFile", "SubscriptionRecord"]


class SubscriptionRecord(msgspec.Struct, frozen=True):
    filters: tuple[str, ...] = ()
    was_resumed: bool = False
    """Whether the broker has ever kept the session. The embedded broker keeps none."""


class SubscriptionFile:
    """The record of one client id at one broker. If the file fails, `alert` is called and the mapping goes on."""

    def __init__(self, run_dir: str, client_id: str, broker: str, alert: Callable[[str], None]) -> None:
        broker_digest = hashlib.sha256(broker.encode()).hexdigest()[:16]
        self._path = Path(run_dir, "subscriptions", f"{client_id}-{broker_digest}.json") if run_dir else None
        self._alert = alert
        self.record = self._read()

    def _read(self) -> SubscriptionRecord:
        try:
            if self._path is not None and self._path.exists():
                return msgspec.json.decode(self._path.read_bytes(), type=prepare_type(SubscriptionRecord))
        except (OSError, *DECODE_ERRORS) as error:
            self._report("read", error)
        return SubscriptionRecord()

    def save(self, record: SubscriptionRecord) -> None:
        if record == self.record:
            return
        self.record = record
        if self._path is None:
            return
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with open_replacement(self._path, Sync.FILE) as file:
                file.write(msgspec.json.encode(record))
        except OSError as error:
            self._report("written", error)

    def _report(self, action: str, error: Exception) -> None:
        self._alert(
            f"{self._path} cannot be {action} ({error}); if the mapping's topic is edited, the broker may keep the old "
            "filter and deliver messages twice"
        )
