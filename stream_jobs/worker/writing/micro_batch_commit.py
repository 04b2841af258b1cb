"""Commit a micro-batch to the lake, and retry while the lake is unavailable.

The transaction also advances a *position* for each partition of the log: the next offset to read, and the state of
deduplication. The parameters `link` and `links` refer to these position updates, because each one names the transaction
that it continues from.

Guarantees: repeating the prepare phase after an error only leaves an orphan file, and the lake recognizes a repeated
commit. A worker that commits from a stale position gets FencedError.

Limits: the backoff grows from RETRY_FIRST_S to RETRY_MAX_S. The caller can abort the retries at any time.
"""

import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from edgewater.errors import RetryError
from edgewater.system.backoff import Backoff
from edgewater.system.crash_points import crash_point
from lake.transaction_log.records import INLINE_CHANGE_BYTES_MAX
from stream_jobs.worker.positions.lake_view import LakeView
from stream_jobs.worker.positions.position_updates import build_position_updates
from stream_jobs.worker.positions.resume_position import AssignedPartition
from stream_jobs.worker.rows.micro_batch import PhaseTimer

RETRY_FIRST_S = 0.1
RETRY_MAX_S = 5.0


class AbandonedError(RetryError):
    """The operation was abandoned, because the partitions were revoked or the worker is stopping."""


def retry_until_aborted[T](
    action: Callable[[], T], should_abort: Callable[[], bool], woken: threading.Event, report: Callable[[str], None]
) -> T:
    """Call `action`, and retry with backoff while it raises RetryError.

    `report` is called with each error message, and with "" on success. Setting `woken` ends a backoff early. Raise
    AbandonedError once `should_abort()` returns True.
    """
    backoff = Backoff(RETRY_FIRST_S, RETRY_MAX_S)
    while True:
        try:
            result = action()
        except RetryError as error:
            report(str(error))
            if should_abort():
                raise AbandonedError(f"given up: {error}") from None
            woken.wait(backoff.next_s())
            woken.clear()
            if should_abort():
                raise AbandonedError(f"given up: {error}") from None
        else:
            report("")
            return result


def commit_micro_batch(
    lake: LakeView,
    appends: Mapping[str, Any],
    partitions: Iterable[AssignedPartition],
    *,
    job: str,
    phases: PhaseTimer,
    retry: Callable[[Callable[[], Any]], Any],
    link: Callable[..., Any],
    other_links: Sequence[Any] = (),
) -> int:
    """Commit `appends` and the partitions' new positions, with `other_links`, and return the transaction's number.

    `link` builds a position update from keyword arguments. Each partition is updated to continue from the new
    transaction. The timed phase "decide" writes the commit record, which decides the two-phase commit.
    """
    advanced = list(partitions)
    with phases.measure("state"):
        links = [*build_position_updates(advanced, job, link), *other_links]
    with phases.measure("parquet"):
        prepared = retry(lambda: lake.prepare(appends, links, with_minutes=True))

    crash_point("worker.decide.before")
    with phases.measure("decide"):
        transaction: int = retry(lambda: lake.commit(prepared))
    crash_point("worker.decide.after")

    # Remember what the lake now has, from which `_encode_dedup_state()` chooses between a delta and a full state.
    for partition, update in zip(advanced, links, strict=False):
        partition.transaction = transaction
        if not getattr(update, "is_change", False):
            partition.full_state_bytes = len(update.state)
            partition.delta_sizes = ()
        elif len(update.state) > INLINE_CHANGE_BYTES_MAX:
            partition.delta_sizes += (len(update.state),)
        else:
            continue  # A small delta stays in the commit record, and the next one replaces it, so it must include it.
        partition.dedup.mark_saved()
    return transaction
