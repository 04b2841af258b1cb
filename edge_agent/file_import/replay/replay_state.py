"""Load the replay positions stored in the spools, and find each device's position in the current file.

Guarantees: stale positions are never used. The spool of `--device` is locked before it is read. Other devices' spools
are read unlocked and compared again once they are locked (`ReplayState.is_unchanged`).
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from pathlib import Path

from edge_agent.spool.inspection import find_spool_folders, read_properties
from edgewater.file_formats import Plan
from edgewater.file_formats.planning.plan_comparison import without_statistics

from .replay_file import ReplayFile
from .replay_position import (
    PREFIX,
    PrefixMatch,
    ReplayPosition,
    ReplayRecord,
    collect_offsets,
    decode_records,
    find_longest_match,
)


class ReplayState:
    """The stored positions of all devices. `round` is the current round according to the spool of `--device`."""

    def __init__(self, directory: Path, device: str, properties: Mapping[str, str]) -> None:
        """`properties` are the properties of the spool of `device`, which is the device given by `--device`."""
        self._directory = directory
        self._prefix = ""
        self._default_device = device
        self._records_by_device = {device: self._decode_records(device, properties)}
        self._digests: dict[int, str] = {}
        self.round = 1

    def _decode_records(self, device: str, properties: Mapping[str, str]) -> dict[str, ReplayRecord]:
        replay_properties = {name: value for name, value in properties.items() if name.startswith(PREFIX)}
        return decode_records(replay_properties, self._directory / device)

    def load_other_devices(self) -> None:
        """Load the positions from the spools of all other devices."""
        for folder in find_spool_folders(self._directory):
            if folder not in (self._directory, self._directory / self._default_device):
                self._records_by_device[folder.name] = self._decode_records(
                    folder.name, read_properties(folder, PREFIX)
                )

    def find(self, file: ReplayFile, prefix: str) -> PrefixMatch | None:
        """Look up the file in all loaded spools and return the longest match, if any.

        From now on, `round` and the positions are those of the options with this `prefix`.
        """
        self._prefix = prefix
        needed_offsets = collect_offsets(
            record
            for records in self._records_by_device.values()
            for record in self._with_current_options(records).values()
        )
        self._digests = file.digests(needed_offsets)
        default_match = self._match(self._default_device)
        self.round = 1 if default_match is None else default_match.remembered.round
        matches = [match for match in map(self._match, self._records_by_device) if match is not None]
        return max(matches, key=lambda match: match.end[0], default=None)

    def is_round_finished(self) -> bool:
        match = self._match(self._default_device)
        return match is not None and match.remembered.finished >= self.round

    def _with_current_options(self, records: Mapping[str, ReplayRecord]) -> dict[str, ReplayRecord]:
        return {name: record for name, record in records.items() if name.startswith(self._prefix)}

    def _match(self, device: str) -> PrefixMatch | None:
        return find_longest_match(self._with_current_options(self._records_by_device.get(device, {})), self._digests)

    def is_unchanged(self, device: str, properties: Mapping[str, str]) -> bool:
        """Return True if a device's spool, now locked, holds the same positions as this run last read or wrote."""
        return self._decode_records(device, properties) == self._records_by_device.get(device, {})

    def record_write(self, device: str, properties: Mapping[str, str | None]) -> None:
        """Note properties that this run writes to a device's spool, which it may close and open again later."""
        kept = {
            name: record for name, record in self._records_by_device.get(device, {}).items() if name not in properties
        }
        written = {name: value for name, value in properties.items() if value is not None}
        self._records_by_device[device] = kept | self._decode_records(device, written)

    def position(self, device: str, plan: Plan) -> ReplayPosition:
        """Return a device's position in the file."""
        return ReplayPosition(
            self._prefix,
            self._records_by_device.get(device, {}),
            self._match(device),
            columns=tuple(column.name for column in plan.columns),
            plan=without_statistics(plan),
            round=self.round,
            new_id=lambda: secrets.token_hex(8),
        )
