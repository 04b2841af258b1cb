"""The history of one key: the checkpoints of its state, and which of them are worth keeping.

A checkpoint has the count and the hash sum of the rows since the previous one. The engine recomputes those to find out
whether rows have changed, so it needs no sequence numbers.

Checkpoints are kept at the last two multiples of 1, 4, 16 and so on minutes, and at every future retention horizon. So
the rows to replay depend on how late a row is, not on the length of the history.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise

import msgspec

from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL

HASH_MODULUS = 2**62
UNKNOWN = -1
"""The count of a checkpoint whose rows are counted when they are next read."""

_MINUTE_US = 60_000_000
_LEVELS = range(12)
_COARSE_LEVELS = (3, 5, 7)


class Checkpoint(msgspec.Struct, array_like=True, gc=False):
    """The state of a key after its rows up to the time `last`.

    Attributes:
        first: The time of the first row after the previous checkpoint.
        row_us: The time of the last row. If it is before `last`, the idle function was called at `last`.
        state: The encoded state, or None if it is only in the runner or under the number `stored`.
    """

    first: int
    last: int
    row_us: int
    count: int
    hash: int
    state: bytes | None = None
    stored: int | None = None

    @property
    def is_idle(self) -> bool:
        """Whether the idle function has been called since the last row."""
        return self.last > self.row_us

    @property
    def is_live(self) -> bool:
        """Whether the state exists only as an object in the runner."""
        return self.state is None and self.stored is None


class History(msgspec.Struct, gc=False):
    """What the engine knows about one key. The last checkpoint is its current state.

    Attributes:
        resume: The key may have unread rows from this time on. None means that it has none.
        skip: How many rows at the time `resume` have been read.
        is_stale: Whether the tables may have results of this key that are later than its current state.
        saved_until: Stored checkpoints up to this time agree with the stored results. Later ones are disregarded.
        is_marked: Whether an entry in the lake says so.
        stored: The numbers under which large states are stored.
        unread_until: No unread row is later than this. AFTER_ALL means that it is unknown.
    """

    slot: int
    device: str | None
    checkpoints: list[Checkpoint] = []
    resume: int | None = None
    skip: int = 0
    is_stale: bool = False
    saved_until: int = BEFORE_ALL - 1
    is_marked: bool = False
    stored: tuple[int, ...] = ()
    unread_until: int = BEFORE_ALL

    @property
    def last(self) -> int:
        return self.checkpoints[-1].last if self.checkpoints else BEFORE_ALL - 1

    @property
    def is_live(self) -> bool:
        """Whether the current state exists only as an object in the runner."""
        return bool(self.checkpoints) and self.checkpoints[-1].is_live

    @property
    def is_new(self) -> bool:
        """Whether the key waits for its first rows, and the lake has neither an entry nor a result of it."""
        return not self.checkpoints and self.resume is not None and not (self.is_stale or self.is_marked)

    def read_from(self, time: int, until: int = AFTER_ALL) -> None:
        """Note that there are unread rows from `time` on, of which none is later than `until`."""
        if self.resume is None or time < self.resume:
            self.resume = time
        self.unread_until = max(self.unread_until, until)

    def rewind(self, time: int, horizon: int) -> None:
        """Go back to the last checkpoint before `time`. A checkpoint with rows before `horizon` cannot be undone."""
        self.unread_until = max(self.unread_until, self.last)
        checkpoints = self.checkpoints
        while checkpoints and checkpoints[-1].first >= horizon and (self.last >= time or checkpoints[-1].is_live):
            time = min(time, checkpoints.pop().first)
        if self.resume is not None:
            time = min(self.resume, time)

        self.resume = max(time, self.last + 1, horizon)
        self.skip = 0
        self.is_stale = True

    def thin(self, boundaries: Sequence[int], horizon: int) -> None:
        """Keep the last checkpoint before each of the ascending `boundaries`, and the one at the horizon."""
        remaining: list[Checkpoint] = []
        for checkpoint, following in pairwise(self.checkpoints):
            is_at_horizon = checkpoint.first < horizon <= following.first
            has_boundary = bisect_right(boundaries, checkpoint.last) < bisect_right(boundaries, following.last)
            is_whole = checkpoint.last < following.first and not checkpoint.is_live
            if is_whole and (is_at_horizon or (has_boundary and checkpoint.first >= horizon)):
                remaining.append(checkpoint)
            elif checkpoint.last >= horizon:
                following.first = checkpoint.first
                following.count = UNKNOWN if checkpoint.count == UNKNOWN else following.count + checkpoint.count
                following.hash = (following.hash + checkpoint.hash) % HASH_MODULUS
        self.checkpoints = remaining + self.checkpoints[-1:]


def list_boundaries(last: int, now_us: int, horizons: tuple[int, ...], *, is_coarse: bool = False) -> Sequence[int]:
    """Return the ascending times before which a key whose last row is at `last` should have a checkpoint."""
    # A row from the far future must not displace the checkpoints of the present.
    return _list_boundaries(last // _MINUTE_US, min(last, now_us) // _MINUTE_US, horizons, is_coarse)


@lru_cache(4096)
def _list_boundaries(last: int, present: int, horizons: tuple[int, ...], is_coarse: bool) -> Sequence[int]:
    widths = [4**level for level in (_COARSE_LEVELS if is_coarse else _LEVELS)]
    minutes = {(end // width - back) * width for end in (last, present) for width in widths for back in (0, 1)}
    return sorted({*horizons, *(minute * _MINUTE_US for minute in minutes)})


def find_cuts(times: Sequence[int], previous: int | None, boundaries: Sequence[int]) -> list[int]:
    """Return the indexes of the ascending `times` that directly follow a boundary. `previous` precedes them all."""
    start = bisect_right(boundaries, times[0] if previous is None else previous)
    stop = bisect_right(boundaries, times[-1])
    return sorted({bisect_left(times, time) for time in boundaries[start:stop]})
