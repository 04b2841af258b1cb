"""The consumer position that holds the tombstones of erased devices (see `tombstones.py`)."""

from __future__ import annotations

__all__ = ["HISTORY_DELETED", "TOMBSTONES_POSITION"]

TOMBSTONES_POSITION = "edgewater_devices/erased", 0
HISTORY_DELETED = 1
"""The position's offset once maintenance has deleted the history before the last erasure, which sets it to 0."""
