"""The claim of the process that is storing the minutes (see `minute_storer.py`).

A rebuild can take hours, and the leader of a quiet lake changes often. The claim keeps other leaders from starting the
same work, and from aborting its staging id for its age. It is the state of a consumer position.

Guarantees: it only avoids wasted work. Of two rebuilds, the second commit is rejected.

Limits: a claim lapses `_LIFETIME_US` after its last renewal, or as soon as its process is seen to be dead.
"""

from typing import Self

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from lake.tables.minute_view import Positions
from lake.transaction_log.lease import get_process_identity, get_process_namespace, process_is_gone

CLAIM_POSITION = "readings_1m/rebuild", 0

_LIFETIME_US = 900_000_000


class RebuildClaim(msgspec.Struct, frozen=True):
    """A rebuild's staging id, when it was last known to run, and its process, as a lease names it."""

    staging: str
    at_us: int
    place: str
    process: str

    @classmethod
    def create(cls, staging: str, now_us: int) -> Self:
        return cls(staging, now_us, get_process_namespace(), get_process_identity())

    def holds(self, now_us: int) -> bool:
        return abs(now_us - self.at_us) < _LIFETIME_US and not process_is_gone(self.place, self.process)


def read_claim(positions: Positions) -> RebuildClaim | None:
    """Return the last claim, even if it has lapsed."""
    position = positions.get(CLAIM_POSITION)
    if position is None or position.state.base is None:
        return None
    return msgspec.json.decode(position.state.base.inline or b"", type=prepare_type(RebuildClaim))
