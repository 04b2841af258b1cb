"""Recognize the rows that a step has seen in its recent passes, by comparing their hashes in Arrow.

The commit of uncommitted rows is a change of their whole period, and so are rows that arrive slightly out of order.
Most rows of that period are the same as before, and comparing them with the checkpoints of each key would cost as much
as processing them did.
"""

import pyarrow as pa
import pyarrow.compute as pc

from lake.transaction_log.regions import AFTER_ALL, Region, Span

from .row_labels import HASH, KEY, TIME
from .rows_ahead import TimeRanges, find_time_ranges
from .step_input import StepInput

_NO_LABELS = pa.schema({KEY: pa.string(), TIME: pa.int64(), HASH: pa.int64()}).empty_table()
_DISORDER_US = 10_000_000
"""Committed rows are remembered for this long before the latest row, because partitions are read at different paces."""
_ROWS_MAX = 500_000


class RecentRows:
    """The keys, times and hashes of all input rows from some time on, as of the last change that was compared."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Call this instead of `compare()` if checkpoints may differ from rows that have not changed."""
        self._start_us = AFTER_ALL
        self._labels = _NO_LABELS

    def compare(self, source: StepInput, changed: Region, provisional: Region) -> TimeRanges | None:
        """Return the times of the rows that were added or removed, or None if any row in `changed` may have been.

        Remember the rows from `provisional` on, and the latest ones.
        """
        start_us = changed[0].start
        uncommitted_us = provisional[0].start if provisional else AFTER_ALL
        is_known = self._start_us <= start_us
        onward = Span(start_us, AFTER_ALL)
        has_all_devices = any(span.devices is None for span in changed)
        ahead = source.read_ahead(onward) if has_all_devices and source.expects_few_rows(onward) else None
        if ahead is None:
            self.clear()
            return None

        labels = _select_from(ahead.rows.select([KEY, TIME, HASH]), start_us).cast(_NO_LABELS.schema)
        differing = _find_differing_rows(_select_from(self._labels, start_us), labels) if is_known else None

        labels = pa.concat_tables([self._labels.filter(pc.less(self._labels[TIME], start_us)), labels])
        latest_us = pc.max(labels[TIME]).as_py() if labels.num_rows else start_us
        self._start_us = max(min(self._start_us, start_us), min(uncommitted_us, latest_us - _DISORDER_US))
        self._labels = _select_from(labels, self._start_us).combine_chunks()
        if self._labels.num_rows > _ROWS_MAX:
            self._start_us = self._labels[TIME].sort()[-_ROWS_MAX // 2].as_py() + 1
            self._labels = _select_from(self._labels, self._start_us)
        return None if differing is None else find_time_ranges(differing)


def _select_from(labels: pa.Table, start_us: int) -> pa.Table:
    return labels.filter(pc.greater_equal(labels[TIME], start_us))


def _find_differing_rows(old: pa.Table, new: pa.Table) -> pa.Table | None:
    """Return the rows that only one table has, sorted by key and time like `new`. A row's hash includes its time.

    Return None if both have a row, but not equally often.
    """
    is_kept = pc.is_in(old[HASH], new[HASH].combine_chunks())
    is_known = pc.is_in(new[HASH], old[HASH].combine_chunks())
    kept, known = old[HASH].filter(is_kept), new[HASH].filter(is_known)
    if len(kept) != len(known) or pc.sum(kept) != pc.sum(known):
        return None

    added = new.filter(pc.invert(is_known))
    if len(kept) == old.num_rows:
        return added
    both = pa.concat_tables([old.filter(pc.invert(is_kept)), added])
    return both.sort_by([(KEY, "ascending"), (TIME, "ascending")])
