"""Commit a micro-batch to the lake, and retry while the lake is unavailable.

The transaction also advances a *position* for each partition of the log: the next offset to read, and the state of
deduplication. The parameters `link` and `links` refer to these position updates, because each one names the transaction
that it continues from.

Guarantees: repeating the prepare phase after an error only leaves an orphan file, and the lake recognizes a repeated
commit. A worker that commits from a stale position gets FencedError.

Limits: the backoff grows from RETRY_FIRST_S to RETRY_MAX_S. The caller can abort the retries at any time.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

from edgewater.errors import RetryError
from edgewater.limits import KIB
from edgewater.system.backoff import Backoff
from edgewater.system.crash_points import crash_point
from lake.transaction_log.records import INLINE_CHANGE_BYTES_MAX
from stream_jobs.worker.positions.resume_position import AssignedPartition
from stream_jobs.worker.rows.micro_batch import PhaseTimer

__all__ = ["AbandonedError", "LakeView", "build_position_updates", "commit_micro_batch", "retry_until_aborted"]

RETRY_FIRST_S = 0.1
RETRY_MAX_S = 5.0
DELTA_THRESHOLD_BYTES = 16 * KIB
"""A deduplication state below this size is always stored in full, inside the commit record."""
DELTAS_FRACTION_MAX = 1.0
"""The state is stored in full again when its deltas add up to more than this fraction of its size."""
DELTAS_MAX = 32
"""The state is also stored in full again after this many deltas."""

T = TypeVar("T")


class AbandonedError(RetryError):
    """The operation was abandoned, because the partitions were revoked or the worker is stopping."""


class LakeView(Protocol):
    """The methods of the lake's commit interface (`lake.commits`) that the worker needs."""

    def read_position(self, job: str, partition: int) -> Any: ...

    def list_positions(self) -> Mapping[tuple[str, int], Any]: ...

    def prepare(self, appends: Mapping[str, Any], links: Sequence[Any]) -> Any: ...

    def commit(self, prepared: Any) -> int: ...

    def publish(self) -> int: ...

    def expose_uncommitted(self, appends: Mapping[str, Any], links: Sequence[Any]) -> bool: ...

    def flush_uncommitted(self, chains: Collection[tuple[str, int]] | None = None) -> int: ...

    def close(self) -> None: ...


def retry_until_aborted(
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


def build_position_updates(partitions: Iterable[AssignedPartition], job: str, link: Callable[..., Any]) -> list[Any]:
    """Return an update for each partition that stores its offset and its deduplication state in the lake."""
    links = []
    for partition in partitions:
        state, is_change = _encode_dedup_state(partition)
        links.append(
            link(
                job=job,
                partition=partition.number,
                origin_transaction=partition.transaction,
                offset=partition.offset,
                topic_id=partition.topic_id,
                last_record_crc=partition.last_crc,
                state=state,
                **({"is_change": True} if is_change else {}),
            )
        )
    return links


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
        prepared = retry(lambda: lake.prepare(appends, links))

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


def _encode_dedup_state(partition: AssignedPartition) -> tuple[bytes, bool]:
    """Return the deduplication state to store, and whether it is a delta.

    Deltas save space in a large fleet, where most devices have sent nothing since the last transaction.
    """
    delta = partition.dedup.encode_delta() if partition.full_state_bytes >= DELTA_THRESHOLD_BYTES else None
    if delta is not None:
        total_bytes = sum(partition.delta_sizes) + len(delta)
        if total_bytes <= partition.full_state_bytes * DELTAS_FRACTION_MAX and len(partition.delta_sizes) < DELTAS_MAX:
            return delta, True

    # No delta follows a small state. The last size predicts this one, so the state is seldom encoded twice.
    was_large = partition.full_state_bytes >= DELTA_THRESHOLD_BYTES
    full_state = partition.dedup.to_bytes(changed_later=was_large)
    is_large = len(full_state) >= DELTA_THRESHOLD_BYTES
    if is_large != was_large:
        full_state = partition.dedup.to_bytes(changed_later=is_large)
    return full_state, False
