"""Remember across restarts which topic filters a mapping has in its session at a broker.

A persistent session keeps every filter that was ever subscribed to, and MQTT cannot list them. After the mapping's
topic is edited, many brokers would deliver a message once for the old filter and once for the new one.

Guarantees: a filter is recorded before it is subscribed to, and until the broker has confirmed its removal.

Limits: the record is a file in the run directory. Without one, filters from earlier runs are not known.
"""

import contextlib
import hashlib
from collections.abc import Callable
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement


class SubscriptionRecord(msgspec.Struct, frozen=True):
    filters: tuple[str, ...] = ()
    was_resumed: bool = False
    """Whether the broker has ever kept the session."""
    client_id: str = ""
    """The session's client id, if it does not follow from the mapping's name. A renamed mapping keeps its session."""


def _read_record(path: Path) -> SubscriptionRecord:
    record: SubscriptionRecord = msgspec.json.decode(path.read_bytes(), type=prepare_type(SubscriptionRecord))
    return record


class SubscriptionFile:
    """The record of one mapping at one broker. If the file fails, `alert` is called and the mapping goes on."""

    def __init__(self, run_dir: str, consumer_name: str, broker: str, alert: Callable[[str], None]) -> None:
        self._suffix = f"-{hashlib.sha256(broker.encode()).hexdigest()[:16]}.json"
        self._path = Path(run_dir, "subscriptions", f"{consumer_name}{self._suffix}") if run_dir else None
        self._alert = alert
        self.record = self._read()

    def _read(self) -> SubscriptionRecord:
        try:
            if self._path is not None and self._path.exists():
                return _read_record(self._path)
        except (OSError, *DECODE_ERRORS) as error:
            self._report("read", error)
        return SubscriptionRecord()

    def list_kept_client_ids(self) -> set[str]:
        """Return the client ids that renamed mappings have kept at this broker."""
        if self._path is None:
            return set()

        client_ids = set()
        for path in self._path.parent.glob(f"*{self._suffix}"):
            with contextlib.suppress(OSError, *DECODE_ERRORS):  # The record's own mapping reports it.
                client_ids.add(_read_record(path).client_id)
        return client_ids

    def rename(self, consumer_name: str, client_id: str) -> None:
        """Move the record to a mapping's new name, whose session has `client_id`."""
        self.record = msgspec.structs.replace(self.record, client_id=client_id)
        if (earlier_path := self._path) is None:
            return

        self._path = earlier_path.with_name(f"{consumer_name}{self._suffix}")
        self._write()
        try:
            earlier_path.unlink(missing_ok=True)
        except OSError as error:
            self._report("renamed", error)

    def save(self, record: SubscriptionRecord) -> None:
        if record != self.record:
            self.record = record
            self._write()

    def _write(self) -> None:
        if self._path is None:
            return
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with open_replacement(self._path, Sync.FILE) as file:
                file.write(msgspec.json.encode(self.record))
        except OSError as error:
            self._report("written", error)

    def _report(self, action: str, error: Exception) -> None:
        self._alert(
            f"{self._path} cannot be {action} ({error}); if the mapping's topic is edited, the broker may keep the old "
            "filter and deliver messages twice"
        )
