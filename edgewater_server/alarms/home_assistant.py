"""`[home_assistant]`: each reading becomes a sensor of its device there, by Home Assistant's MQTT discovery.

**Delivery**: last values, retained; those that came while the broker was away are passed over. **Bounds**: a message
for each reading in EVERY_S.
"""

from __future__ import annotations

import hashlib
import time
from datetime import datetime, timedelta
from typing import Any

from lake.snapshot import Snapshot
from lake.tables.sql_quoting import literal
from stream_jobs.stateful.incremental_reader import NewRows

from .config import HOME_ASSISTANT
from .config_types import Chosen, Known
from .outbox import Message, Messages

__all__ = ["HomeAssistant"]

EVERY_S = 2.0
_LAST = "r.device, r.name, r.epoch, max(r.seq) AS seq, epoch_us(max(r.ts)) AS at_us, arg_max(r.value, r.ts) AS value"


class HomeAssistant:
    """Of the `chosen` devices, beginning with the last day's values."""

    def __init__(self, chosen: Chosen, prefix: str, now: datetime) -> None:
        self._chosen = chosen
        self._prefix = prefix
        self._rows = NewRows("readings", {})
        self._start = literal((now - timedelta(days=1)).isoformat())
        self._told_us: dict[str, int] = {}
        self._due_s = 0.0

    def look(self, snapshot: Snapshot, known: Known, messages: Messages, now: datetime) -> None:
        """Let new values wait, when those before are through."""
        if messages.waiting[HOME_ASSISTANT] or time.monotonic() < self._due_s:
            return
        self._due_s = time.monotonic() + EVERY_S

        def keep(topic: str, document: Any) -> None:
            messages.add(Message(topic, HOME_ASSISTANT, now, {}, document, lambda *_: None, topic))

        rest = f"""AND r.received_at >= {self._start}::TIMESTAMPTZ AND r.ts < r.received_at + INTERVAL 1 DAY
            AND isfinite(r.value) AND r.device IS NOT NULL GROUP BY ALL"""
        for batch in self._rows.select(snapshot, _LAST, rest):
            self._rows.passed(batch)
            for row in batch.to_pylist():
                device, reading = row["device"], row["name"]
                # Its ids have letters, digits and underscores only.
                sensor = f"edgewater_{hashlib.sha256(repr((device, reading)).encode()).hexdigest()[:16]}"
                topic, registered = f"{self._prefix}/sensor/{sensor}", known(device)
                if not self._chosen(device, registered) or row["at_us"] < self._told_us.get(sensor, row["at_us"]):
                    continue
                if sensor not in self._told_us:
                    about = {"identifiers": [f"edgewater_{device}"], "name": registered.get("name", device)}
                    unit = registered.get(f"{reading}.unit")
                    config = {
                        "name": reading,
                        "unique_id": sensor,
                        "state_topic": f"{topic}/state",
                        "device": about,
                        "state_class": "measurement",
                        "origin": {"name": "Edgewater"},
                    }
                    keep(f"{topic}/config", config | ({"unit_of_measurement": unit} if unit else {}))
                self._told_us[sensor] = row["at_us"]
                keep(f"{topic}/state", row["value"])
