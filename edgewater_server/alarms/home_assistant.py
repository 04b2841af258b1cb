"""Publish each reading as a sensor in Home Assistant, using its MQTT discovery (`[home_assistant]`).

Guarantees: only the latest values are published, as retained messages. Values that were superseded while the broker was
unavailable are skipped.

Limits: one message per reading every PUBLISH_INTERVAL_S.
"""

from __future__ import annotations

import hashlib
from datetime import datetime, timedelta
from typing import Any

from edgewater.system.clock import Clock
from lake.snapshot import Snapshot
from lake.tables.sql_quoting import quote_literal

from .config import HOME_ASSISTANT
from .config_types import DeviceDetails, DeviceFilter
from .incremental_reader import IncrementalReader
from .notification import Notification
from .outbox import NotificationOutbox

__all__ = ["HomeAssistantPublisher"]

PUBLISH_INTERVAL_S = 2.0
_LATEST_VALUE_COLUMNS = (
    "r.device, r.name, r.epoch, max(r.seq) AS seq, epoch_us(max(r.ts)) AS at_us, arg_max(r.value, r.ts) AS value"
)


class HomeAssistantPublisher:
    """Publishes the readings of the selected devices, starting with values received in the last 24 hours."""

    def __init__(self, device_filter: DeviceFilter, prefix: str, now: datetime, clock: Clock) -> None:
        self._clock = clock
        self._device_filter = device_filter
        self._prefix = prefix
        self._rows = IncrementalReader("readings", {})
        self._start = quote_literal((now - timedelta(days=1)).isoformat())
        self._published_us: dict[str, int] = {}
        self._due_s = 0.0

    def enqueue_updates(
        self, snapshot: Snapshot, device_details: DeviceDetails, messages: NotificationOutbox, now: datetime
    ) -> None:
        """Queue the new values, unless earlier ones are still waiting to be delivered."""
        (destination,) = messages.book.list_current(HOME_ASSISTANT)
        if messages.waiting[destination] or self._clock.monotonic_s() < self._due_s:
            return
        self._due_s = self._clock.monotonic_s() + PUBLISH_INTERVAL_S

        def enqueue(topic: str, document: Any) -> None:
            messages.add(Notification(topic, destination, now, {}, document, lambda *_: None, topic))

        clauses = f"""AND r.received_at >= {self._start}::TIMESTAMPTZ AND r.ts < r.received_at + INTERVAL 1 DAY
            AND isfinite(r.value) AND r.device IS NOT NULL GROUP BY ALL"""
        for batch in self._rows.select_new(snapshot, _LATEST_VALUE_COLUMNS, clauses):
            self._rows.mark_read(batch)
            for row in batch.to_pylist():
                device, reading = row["device"], row["name"]
                # Home Assistant's ids may contain only letters, digits and underscores.
                sensor = f"edgewater_{hashlib.sha256(repr((device, reading)).encode()).hexdigest()[:16]}"
                topic = f"{self._prefix}/sensor/{sensor}"
                details = device_details(device)
                if not self._device_filter(device, details) or row["at_us"] < self._published_us.get(
                    sensor, row["at_us"]
                ):
                    continue
                if sensor not in self._published_us:
                    device_info = {"identifiers": [f"edgewater_{device}"], "name": details.get("name", device)}
                    unit = details.get(f"{reading}.unit")
                    config = {
                        "name": reading,
                        "unique_id": sensor,
                        "state_topic": f"{topic}/state",
                        "device": device_info,
                        "state_class": "measurement",
                        "origin": {"name": "Edgewater"},
                    }
                    enqueue(f"{topic}/config", config | ({"unit_of_measurement": unit} if unit else {}))
                self._published_us[sensor] = row["at_us"]
                enqueue(f"{topic}/state", row["value"])
