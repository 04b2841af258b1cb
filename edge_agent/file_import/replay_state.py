"""Load the replay positions stored in the spools, and find each device's position in the current file.

Guarantees: stale positions are never used. The spool of `--device` is locked before it is read. Other devices' spools
are read unlocked and compared again once they are locked (`ReplayState.is_unchanged`).
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from pathlib import Path

from edge_agent.spool.inspection import read_properties, spool_folders

from .replay_file import ReplayFile
from .replay_position import PREFIX, Match, Position, Remembered, decoded, longest, offsets

__all__ = ["Memory"]


class Memory:
    """The stored positions of all devices. `round` is the current round according to the spool of `--device`."""

    def __init__(self, directory: Path, prefix: str, device: str, properties: Mapping[str, str]) -> None:
        """`properties` are the properties of the spool of `device`, which is the device given by `--device`."""
        self._directory = directory
        self._prefix = prefix
        self._home = device
        self._known = {device: self._decoded(device, properties)}
        self._digests: dict[int, str] = {}
        self.round = 1

    def _decoded(self, device: str, properties: Mapping[str, str]) -> dict[str, Remembered]:
        replay_properties = {name: value for name, value in properties.items() if name.startswith(PREFIX)}
        return decoded(replay_properties, self._directory / device)

    def read_others(self) -> None:
        """Load the positions from the spools of all other devices."""
        for folder in spool_folders(self._directory):
            if folder not in (self._directory, self._directory / self._home):
                self._known[folder.name] = self._decoded(folder.name, read_properties(folder, PREFIX))

    def find(self, file: ReplayFile) -> Match | None:
        """Look up the file in all loaded spools and return the longest match, if any. Also set `round`."""
        needed_offsets = offsets(
            record for records in self._known.values() for record in self._of_options(records).values()
        )
        self._digests = file.digests(needed_offsets)
        default_match = self._match(self._home)
        if default_match is not None:
            self.round = default_match.remembered.round
        matches = [match for match in map(self._match, self._known) if match is not None]
        return max(matches, key=lambda match: match.end[0], default=None)

    def _of_options(self, records: Mapping[str, Remembered]) -> dict[str, Remembered]:
        return {name: record for name, record in records.items() if name.startswith(self._prefix)}

    def _match(self, device: str) -> Match | None:
        return longest(self._of_options(self._known.get(device, {})), self._digests)

    def unchanged(self, device: str, properties: Mapping[str, str]) -> bool:
        """Return True if a device's spool, now locked, holds the same positions as when it was first read."""
        return self._decoded(device, properties) == self._known.get(device, {})

    def position(self, device: str, columns: tuple[str, ...]) -> Position:
        """Return a device's position in the file."""
        return Position(
            self._prefix,
            self._known.get(device, {}),
            self._match(device),
            columns=columns,
            round=self.round,
            new_id=lambda: secrets.token_hex(8),
        )
