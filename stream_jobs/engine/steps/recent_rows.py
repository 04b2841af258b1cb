"""Recognize the rows that a step has seen in its recent passes, by comparing their hashes in Arrow.

The commit of uncommitted rows is a change of their whole period. Usually they are the same rows, and comparing them
with the checkpoints of each key would cost as much as processing them did.
"""

import pyarrow as pa
import pyarrow.compute as pc

from lake.transaction_log.regions import AFTER_ALL, Region, clip_region

from .row_labels import HASH, TIME
from .step_input import StepInput

_NO_LABELS = pa.schema({TIME: pa.int64(), HASH: pa.int64()}).empty_table()


class RecentRows:
    """The sorted times and hashes of all input rows from some time on, as of the last change that was narrowed."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Call this instead of `narrow()` if checkpoints may differ from rows that have not changed."""
        self._start_us = AFTER_ALL
        self._labels = _NO_LABELS

    def narrow(self, source: StepInput, changed: Region, provisional: Region) -> Region:
        """Return `changed` from the first row that differs on, and remember the rows from `provisional` on."""
        start_us = changed[0].start
        is_known = self._start_us <= start_us
        is_one_period = len(changed) == 1 and changed[0].devices is None
        ahead = source.read_ahead(changed[0]) if is_one_period and (is_known or source.has_few_new_rows) else None
        if ahead is None:
            self.clear()
            return changed

        labels = _select_from(ahead.rows.select([TIME, HASH]), start_us)
        labels = labels.sort_by([(TIME, "ascending"), (HASH, "ascending")])
        earlier = self._labels.filter(pc.less(self._labels[TIME], start_us))
        if is_known:
            changed = clip_region(changed, _find_first_difference(self._labels.slice(earlier.num_rows), labels))

        self._start_us = max(min(self._start_us, start_us), provisional[0].start if provisional else AFTER_ALL)
        self._labels = _select_from(pa.concat_tables([earlier, labels]), self._start_us).combine_chunks()
        return changed


def _select_from(labels: pa.Table, start_us: int) -> pa.Table:
    return labels.filter(pc.greater_equal(labels[TIME], start_us))


def _find_first_difference(old: pa.Table, new: pa.Table) -> int:
    """Return the earliest time at which these sorted labels differ, or AFTER_ALL. A row's hash includes its time."""
    shared = min(old.num_rows, new.num_rows)
    index = pc.index(pc.equal(old[HASH][:shared], new[HASH][:shared]), False).as_py()
    if index < 0:
        index = shared
    return min((labels[TIME][index].as_py() for labels in (old, new) if index < labels.num_rows), default=AFTER_ALL)
