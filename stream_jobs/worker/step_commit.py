"""Commits one step to the lake, and tries again while the lake cannot.

**Delivery**: preparing again after an error leaves an orphan file; a commit that is repeated is recognised by the lake.
A worker that goes on from an old position is fenced (FencedError). **Bounds**: pauses between tries grow from
RETRY_FIRST_S to RETRY_MOST_S; `given_up` ends the waiting at any moment.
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

from .resume_position import Partition
from .step import Phases

__all__ = ["GivenUpError", "LakeView", "commit", "links_of", "repeated"]

RETRY_FIRST_S = 0.1
RETRY_MOST_S = 5.0
WHOLE_BYTES = 16 * KIB
"""A state that is smaller is kept whole each time, within the transaction's record."""
CHANGES_SHARE, CHANGES_MAX = 1.0, 32
"""When the changes since are more than that share of the whole state, or so many, it is kept whole again."""

T = TypeVar("T")


class GivenUpError(RetryError):
    """Nobody waits for this transaction any more: the partitions were taken away, or the worker ends."""


class LakeView(Protocol):
    """What the worker needs of `lake.commits.Commits`."""

    def chain(self, job: str, partition: int) -> Any: ...

    def chains(self) -> Mapping[tuple[str, int], Any]: ...

    def prepare(self, appends: Mapping[str, Any], links: Sequence[Any]) -> Any: ...

    def commit(self, prepared: Any) -> int: ...

    def publish(self) -> int: ...

    def hold(self, appends: Mapping[str, Any], links: Sequence[Any]) -> bool: ...

    def settle(self, chains: Collection[tuple[str, int]] | None = None) -> int: ...

    def close(self) -> None: ...


def repeated(
    action: Callable[[], T], given_up: Callable[[], bool], woken: threading.Event, report: Callable[[str], None]
) -> T:
    """`action()`, again after a pause while it raises RetryError; GivenUpError once `given_up()`.

    `report` gets each error's text, and an empty one when it went through. `woken` ends a pause early.
    """
    backoff = Backoff(RETRY_FIRST_S, RETRY_MOST_S)
    while True:
        try:
            result = action()
        except RetryError as error:
            report(str(error))
            if given_up():
                raise GivenUpError(f"given up: {error}") from None
            woken.wait(backoff.next_s())
            woken.clear()
            if given_up():
                raise GivenUpError(f"given up: {error}") from None
        else:
            report("")
            return result


def links_of(partitions: Iterable[Partition], job: str, link: Callable[..., Any]) -> list[Any]:
    """The lake's link of each partition, from where the lake has it to where its dedup state is."""
    links = []
    for partition in partitions:
        state, is_change = _state_of(partition)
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


def commit(
    lake: LakeView,
    appends: Mapping[str, Any],
    partitions: Iterable[Partition],
    *,
    job: str,
    phases: Phases,
    retry: Callable[[Callable[[], Any]], Any],
    link: Callable[..., Any],
) -> int:
    """Prepare and decide one transaction that moves `partitions` to where their dedup states are; its number.

    `link` makes the lake's Link from keywords. Afterwards each partition goes on from the new transaction.
    """
    moved = list(partitions)
    with phases.timed("state"):
        links = links_of(moved, job, link)
    with phases.timed("parquet"):
        prepared = retry(lambda: lake.prepare(appends, links))
    crash_point("worker.decide.before")
    with phases.timed("decide"):
        transaction: int = retry(lambda: lake.commit(prepared))
    crash_point("worker.decide.after")
    for partition, each in zip(moved, links, strict=True):
        partition.transaction = transaction
        if not getattr(each, "is_change", False):
            partition.whole_bytes, partition.changes_bytes = len(each.state), ()
        elif len(each.state) > INLINE_CHANGE_BYTES_MAX:
            partition.changes_bytes += (len(each.state),)
        else:
            continue  # the next change has it in it again
        partition.dedup.kept()
    return transaction


def _state_of(partition: Partition) -> tuple[bytes, bool]:
    """What the transaction keeps of the dedup state, and whether that is only what has changed: where there are many
    devices, most were not heard since the last one."""
    changes = partition.dedup.changes() if partition.whole_bytes >= WHOLE_BYTES else None
    if changes is not None:
        all_bytes = sum(partition.changes_bytes) + len(changes)
        if all_bytes <= partition.whole_bytes * CHANGES_SHARE and len(partition.changes_bytes) < CHANGES_MAX:
            return changes, True
    whole = partition.dedup.to_bytes()
    return (whole if len(whole) < WHOLE_BYTES else partition.dedup.to_bytes(changed_later=True)), False
