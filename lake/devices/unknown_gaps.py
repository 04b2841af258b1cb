"""Rows of `skipped` for events that may have lost rows of any device, and the record of which log a lake follows.

Only an agent that is still in the same producer session can say which batches it has sent. Nothing remembers those of
a session that has ended, of a mapping, or of a spool that was restored too. So the event itself gets a row, in which
everything but `reason` and `received_at` is null.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Protocol

import pyarrow as pa

from lake.tables.schema import SKIPPED

FOLLOWED_LOG = "skipped/followed_log", 0
"""The position whose state is the topic id of the lake's log, or DRAINED. It exists once the log has been replaced."""
DRAINED = "drained"
"""Every job has read the previous log to its end, so the next one continues without a gap."""


class GapCause(StrEnum):
    """The `reason` of a gap whose extent is unknown."""

    RESTORED = "restored"
    LOG_REPLACED = "log_replaced"
    LOG_REWOUND = "log_rewound"
    LOG_EXPIRED = "log_expired"


class _Positions(Protocol):
    def read_position(self, job: str, partition: int) -> Any: ...

    def list_positions(self) -> Mapping[tuple[str, int], Any]: ...


def build_unknown_gap(cause: GapCause, noticed_at_us: int) -> dict[str, pa.Table]:
    """Return the appends of a transaction that records the gap."""
    return {"skipped": pa.Table.from_pylist([{"reason": cause.value, "received_at": noticed_at_us}], SKIPPED)}


def read_followed_log(lake: _Positions, default_job: str) -> tuple[str, int]:
    """Return the topic id of the lake's log, DRAINED or "" for none, and the last transaction of FOLLOWED_LOG."""
    stored = lake.read_position(*FOLLOWED_LOG)
    if stored is not None and stored.transaction:
        return stored.state.decode(), stored.transaction

    positions = [position for (job, _), position in lake.list_positions().items() if job == default_job]
    if not positions:
        return "", 0
    return max(positions, key=lambda position: position.transaction).topic_id, 0
