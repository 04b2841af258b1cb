"""Record the patterns of devices whose rows were all deleted, so that lists of live devices drop them too.

They are the state of one consumer position, as a JSON object from pattern to microseconds since 1970. Unlike a
tombstone, an entry drops no row.

Limits: the newest PATTERNS_MAX patterns are kept.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

DELETED_PATTERNS_POSITION = "edgewater_devices/deleted", 0
PATTERNS_MAX = 20
_TIMEOUT_S = 120.0


def read_deleted_patterns(snapshot: InternalSnapshot) -> dict[str, int]:
    """Return the time of each pattern's last deletion. Raise StopError if the record is invalid."""
    state = snapshot.progress.read_state(*DELETED_PATTERNS_POSITION)
    try:
        return msgspec.json.decode(state or b"{}", type=dict[str, int])
    except DECODE_ERRORS as error:
        raise StopError(f"the list of deleted devices cannot be read ({error}); upgrade Edgewater") from None


def record_deleted_patterns(lake: Commits, patterns: Sequence[str], deleted_at_us: int) -> None:
    """Add `patterns` in a transaction of their own. Raise FencedError if another process has just added some."""
    from lake.user_transactions.commit import commit

    snapshot = lake.snapshot(held=False)
    earlier = [item for item in read_deleted_patterns(snapshot).items() if item[0] not in patterns]
    entries = [*earlier, *((pattern, deleted_at_us) for pattern in patterns)]

    state = msgspec.json.encode(dict(entries[-max(PATTERNS_MAX, len(patterns)) :]))
    update = snapshot.progress.update_state(*DELETED_PATTERNS_POSITION, state)
    commit(lake, snapshot, {}, _TIMEOUT_S, again=False, links=[update])
