"""Keep the backlog of a replay in memory.

A device's rows are submitted all at once, together with the position in the file after them. After a crash, the next
run therefore reads exactly the remaining rows again.

Limits: the backlog is full when it holds more than PENDING_ROWS_MAX rows, or when one device has a full batch.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from dataclasses import dataclass, field

from edge_agent.file_import.batches import build_dead_letter_batches, build_readings_batch, split_readings
from edge_agent.file_import.device_senders import DeviceSender
from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats import DeviceReadings, Plan, RejectedRow
from edgewater.protocol.streams import REPLAYED
from edgewater.system.clock import Clock

from .replay_file import ReplayFile, ReplayRow
from .replay_position import PREFIX, ReplayPosition
from .replay_state import ReplayState

PENDING_ROWS_MAX = limits.MIB
READINGS_FULL = 8192
DEAD_LETTERS_FULL = 256
DEAD_LETTER_CHARACTERS_FULL = 64 * limits.KIB


@dataclass(slots=True)
class DeviceBacklog:
    """One device's position in the file, and its rows after that position."""

    position: ReplayPosition
    sent_line: int
    """An earlier run has already put the rows up to this line into the spool."""
    readings: DeviceReadings
    rejected: list[RejectedRow] = field(default_factory=list)
    rejected_characters: int = 0


class ReplayBacklog:
    """The `Backlog` of a replay. Add all rows of a block and set `line` before the dispatcher runs again."""

    def __init__(self, file: ReplayFile, state: ReplayState, plan: Plan, clock: Clock) -> None:
        self._file = file
        self._state = state
        self._plan = plan
        self._columns = tuple(column.name for column in plan.columns)
        self._all_codes = array("i", range(len(plan.columns)))
        self._clock = clock
        self.devices: dict[str, DeviceBacklog] = {}
        self.pending_rows: dict[str, int] = {}
        self.rows_max = PENDING_ROWS_MAX
        self.line = 0
        """The line (or row) up to which all rows were added."""
        self.leftover_batches = 0
        """The number of batches that earlier runs left in the spools."""

    def add_device(self, device: str) -> DeviceBacklog:
        """Look up a device's position. Its spool will be drained even if the file has no new rows for it."""
        position = self._state.position(device, self._plan)
        self.devices[device] = DeviceBacklog(position, self._file.line_at(position.sent), self._create_readings())
        self.pending_rows[device] = 0
        return self.devices[device]

    def _create_readings(self) -> DeviceReadings:
        return DeviceReadings(None, array("q"), self._columns, array("i"), array("d"))

    def add_row(self, device: str, row: ReplayRow) -> int:
        """Add a row and return its number of readings. Values that are None are skipped."""
        codes: Sequence[int] = self._all_codes
        values = row.values
        if None in values:
            codes = [code for code, value in enumerate(values) if value is not None]
            values = [values[code] for code in codes]
        readings = self.devices[device].readings
        assert isinstance(readings.values, array), "a replay sends only numbers"
        readings.ts_us.extend([row.ts_us] * len(values))
        readings.codes.extend(codes)
        readings.values.extend(values)
        self.pending_rows[device] = self.pending_rows.get(device, 0) + len(values)
        return len(values)

    def add_dead_letter(self, device: str, rejected: RejectedRow) -> None:
        pending = self.devices[device]
        pending.rejected.append(rejected)
        pending.rejected_characters += len(rejected.text) + len(rejected.reason)
        self.pending_rows[device] = self.pending_rows.get(device, 0) + 1

    def is_full(self) -> bool:
        # All rows of a device go into one transaction, which must fit into the spool.
        return sum(self.pending_rows.values()) > self.rows_max or any(map(self.has_full_batch, self.pending_rows))

    def has_full_batch(self, device: str) -> bool:
        pending = self.devices[device]
        return (
            self.pending_rows[device] >= READINGS_FULL
            or len(pending.rejected) >= DEAD_LETTERS_FULL
            or pending.rejected_characters >= DEAD_LETTER_CHARACTERS_FULL
        )

    def reconcile(self, sender: DeviceSender) -> None:
        """Raise StopError if another process has moved the device's positions while its spool was not locked."""
        if not self._state.is_unchanged(sender.device, sender.spool.properties(PREFIX)):
            raise StopError(
                f"another replay has just used device {sender.device}; run this one again when it has finished"
            )
        # A sender is closed only when it is drained, so no batch is counted twice.
        self.leftover_batches += sender.spool.batches

    def submit_next(self, sender: DeviceSender) -> None:
        if not self.pending_rows.pop(sender.device):
            return
        pending = self.devices[sender.device]
        now_us = self._clock.time_us()
        batches = [build_readings_batch([part], REPLAYED) for part in split_readings(pending.readings)]
        batches += build_dead_letter_batches(pending.rejected, self._file.name, now_us, REPLAYED)
        # The dead letter about an extended line is added before reading reaches it. It must not move the position back.
        sent, digest = self._file.position_after(max(self.line, pending.sent_line))
        properties = pending.position.properties(sent, digest, now_us)
        sender.submit(batches, properties)
        self._state.record_write(sender.device, properties)
        pending.readings = self._create_readings()
        pending.rejected = []
        pending.rejected_characters = 0
