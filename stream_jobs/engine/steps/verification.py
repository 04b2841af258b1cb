"""Find out what a changed region means for each key: nothing, new rows, or a rewind to an earlier checkpoint."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from operator import itemgetter
from typing import NamedTuple

from lake.transaction_log.regions import Region, Span, merge_spans

from .history import HASH_MODULUS, UNKNOWN, Checkpoint, History
from .rows_ahead import TimeRanges
from .step_input import StepInput

_Suspects = dict[str, list[tuple[int, Checkpoint]]]


class _Summary(NamedTuple):
    """The rows that the input now has between two checkpoints. `ties` has the hashes of those at the later one."""

    rows: int = 0
    hash: int = 0
    first: int | None = None
    ties: list[int] | None = None

    def add(self, later: _Summary) -> _Summary:
        return _Summary(self.rows + later.rows, (self.hash + later.hash) % HASH_MODULUS, self.first, later.ties)


@dataclass(slots=True)
class Verification:
    """The keys whose history has changed, and the changes that came too late for a key's oldest checkpoint."""

    changed: dict[str, History] = field(default_factory=dict)
    ignored: list[Span] = field(default_factory=list)


def verify_keys(
    source: StepInput,
    changed: Region,
    horizon: int,
    histories: Mapping[str, History],
    find_history: Callable[[str], History | None],
    *,
    recounts: bool = False,
    differing: TimeRanges | None = None,
) -> Verification:
    """Update the histories for the rows in `changed`. `find_history` adds a new key, unless another engine has it.

    `histories` must have those that reach `changed`. With `recounts`, the checkpoints stay and take the counts of the
    rows as they are now. If the `differing` rows are known, only the keys that reach their own are needed.
    """
    suspects, scanned = _find_suspects(source, changed, horizon, histories)
    verification = Verification()
    if suspects:
        summaries, new_rows = _summarize(source, changed, scanned, histories, suspects, has_all_keys=differing is None)
        if differing is not None:
            new_rows |= {key: times for key, times in differing.items() if key not in suspects}
        if recounts:
            _recount_checkpoints(summaries, suspects)
            verification.changed |= {key: histories[key] for key in suspects}
        else:
            _compare_checkpoints(summaries, horizon, histories, suspects, verification)
    else:  # All rows are newer than their keys' checkpoints, so none needs a hash.
        new_rows = source.find_time_ranges(changed) if differing is None else differing

    for key, (first, latest) in new_rows.items():
        if (history := find_history(key)) is not None:
            history.read_from(first, latest)
            verification.changed[key] = history
    return verification


def select_reaching(histories: Mapping[str, History], differing: TimeRanges) -> tuple[Region, dict[str, History]]:
    """Return the period of the `differing` rows, and the histories that reach the first such row of their key."""
    firsts, lasts = map(itemgetter(0), differing.values()), map(itemgetter(1), differing.values())
    known = filter(histories.__contains__, differing)
    reaching = {key: history for key in known if (history := histories[key]).last >= differing[key][0]}
    return (Span(min(firsts), max(lasts) + 1),), reaching


def _summarize(
    source: StepInput,
    changed: Region,
    scanned: Region,
    histories: Mapping[str, History],
    suspects: _Suspects,
    *,
    has_all_keys: bool,
) -> tuple[dict[tuple[str, int], _Summary], TimeRanges]:
    """Return the summary of each suspect by its key and time, and the time range of each key's other rows."""
    ranges = []
    for key, key_suspects in suspects.items():
        head = histories[key].checkpoints[-1]
        for low, checkpoint in key_suspects:
            ranges.append((key, low, checkpoint.last, checkpoint is head))

    summaries: dict[tuple[str, int], _Summary] = {}
    new_rows: TimeRanges = {}
    for period in source.split(scanned):
        summarized = source.summarize(changed, period, ranges, has_all_keys=has_all_keys)
        columns = (column.to_pylist() for column in summarized.columns)
        for key, last, rows, hash_sum, first, latest, ties in zip(*columns, strict=True):
            if last is None:
                new_rows[key] = new_rows[key][0] if key in new_rows else first, latest
            else:
                summary = _Summary(rows, hash_sum, first, ties)
                earlier = summaries.get((key, last))
                summaries[key, last] = summary if earlier is None else earlier.add(summary)
    return summaries, new_rows


def _recount_checkpoints(summaries: Mapping[tuple[str, int], _Summary], suspects: _Suspects) -> None:
    for key, items in suspects.items():
        for _, checkpoint in items:
            summary = summaries.get((key, checkpoint.last), _Summary())
            checkpoint.count = summary.rows
            checkpoint.hash = summary.hash
            if summary.first is not None:  # A wider filter adds rows, and later checks start reading at `first`.
                checkpoint.first = min(checkpoint.first, summary.first)


def _compare_checkpoints(
    summaries: Mapping[tuple[str, int], _Summary],
    horizon: int,
    histories: Mapping[str, History],
    suspects: _Suspects,
    verification: Verification,
) -> None:
    for key, items in suspects.items():
        for _, checkpoint in items:
            summary = summaries.get((key, checkpoint.last), _Summary())
            if (summary.rows, summary.hash) == (checkpoint.count, checkpoint.hash):
                continue

            verification.changed[key] = histories[key]
            if checkpoint.first >= horizon:
                _handle_difference(histories[key], checkpoint, summary, horizon)
                break
            # A checkpoint with rows before the horizon cannot be undone.
            if checkpoint.count != UNKNOWN:
                device = histories[key].device
                verification.ignored.append(Span(horizon, checkpoint.last + 1, None if device is None else (device,)))
            checkpoint.count = summary.rows
            checkpoint.hash = summary.hash


def _find_suspects(
    source: StepInput, changed: Region, horizon: int, histories: Mapping[str, History]
) -> tuple[_Suspects, Region]:
    """Return the checkpoints whose rows may have changed, each with its first possible time, and where those are."""
    suspects: _Suspects = {}
    starts = [span.start for span in changed]
    ends = [span.end for span in changed]
    is_by_device = source.is_by_device

    for key, history in histories.items():
        if history.last < changed[0].start:
            continue
        spans = [
            (index, span)
            for index, span in enumerate(changed)
            if span.devices is None or not is_by_device or history.device in span.devices
        ]
        if not spans:
            continue  # Only other devices have changed.

        low = horizon
        for checkpoint in history.checkpoints:
            touching = [index for index, span in spans if max(span.start, low) < min(span.end, checkpoint.last + 1)]
            if touching:
                suspects.setdefault(key, []).append((low, checkpoint))
                starts[touching[0]] = min(starts[touching[0]], max(checkpoint.first, horizon))
                ends[touching[0]] = max(ends[touching[0]], checkpoint.last + 1)
            low = max(horizon, checkpoint.last + 1)

    # The rows of a key without a device can come from any device.
    devices = [span.devices if is_by_device or not suspects else None for span in changed]
    return suspects, merge_spans(map(Span, starts, ends, devices, strict=True))


def _handle_difference(history: History, checkpoint: Checkpoint, summary: _Summary, horizon: int) -> None:
    ties = summary.ties or []
    added = summary.rows - checkpoint.count
    is_continued = 0 < added < len(ties) and (summary.hash - sum(ties[-added:])) % HASH_MODULUS == checkpoint.hash
    if is_continued and not history.is_stale:
        # The new rows have the time of the last one, but sort after it.
        history.resume = checkpoint.last
        history.skip = len(ties) - added
    elif summary.first is None:
        history.rewind(checkpoint.first, horizon)
    else:
        history.rewind(min(summary.first, checkpoint.first), horizon)
