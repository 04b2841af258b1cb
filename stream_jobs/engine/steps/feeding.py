"""Give the unread rows of keys to the runner, one bounded part at a time, and add checkpoints to their histories."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise

import pyarrow as pa

from edgewater.errors import RejectError
from lake.derived import evaluation
from lake.transaction_log.regions import AFTER_ALL, DEVICES_MAX, Region, Span, clip_region, merge_spans

from .history import HASH_MODULUS, Checkpoint, History, find_cuts, list_boundaries
from .protocol import Failure, KeyOutcome, KeyRun, RunReply, RunRequest, StepRunner, decode_rows, encode_rows
from .state_entries import StateTable
from .step_input import HASH, KEY, TIME, StepInput

__all__ = ["PART_ROWS", "Feeder", "Part", "Timing"]

PART_ROWS = 50_000
"""A part has at most this many rows, unless more have the same time."""
_REQUEST_KEYS_MAX = 10_000
_CODEC_REQUEST_KEYS_MAX = 8


@dataclass(frozen=True, slots=True)
class Timing:
    """The current retention horizon, the future ones, the time, and the watermark."""

    horizon: int
    horizons: tuple[int, ...]
    now_us: int
    watermark_us: int | None = None


@dataclass(slots=True)
class Part:
    """The outcome of some rows. `replaced` has the (key, start, end) of the stored results that `results` replace."""

    rows: int = 0
    results: dict[str, list[pa.Table]] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)
    replaced: list[tuple[str, int, int]] = field(default_factory=list)
    warning: str = ""


@dataclass(slots=True)
class _Work:
    history: History
    run: KeyRun
    offset: int = 0
    hashes: list[int] = field(default_factory=list)
    events: list[int] = field(default_factory=list)
    """The times of the rows, and of the idle call after them."""


class Feeder:
    """Feeds the keys of one step. Methods raise RetryError if the runner dies, and RejectError if the step is stuck."""

    def __init__(self, runner: StepRunner, states: StateTable) -> None:
        self._runner = runner
        self._states = states
        self._cuts: list[int] = []

    def feed(self, source: StepInput, keys: Mapping[str, History], timing: Timing) -> Part:
        """Process the earliest unread rows of `keys`, and call the idle function where that is due."""
        rows, end = self._read_part(source, keys)
        names, times, hashes = (rows[name].to_pylist() for name in (KEY, TIME, HASH))
        works = []
        for key, history in keys.items():
            # A key without unread rows waits for the last part. An earlier one would move its `resume` back to `end`.
            if end == AFTER_ALL or (history.resume is not None and history.resume < end):
                stop = bisect_right(names, key)
                start = min(bisect_left(names, key) + history.skip, stop)
                work = _Work(history, KeyRun(key, times[start:stop]), start, hashes[start:stop])
                _plan_run(source, work, timing, is_last=end == AFTER_ALL)
                works.append(work)
        part = Part()
        for work, outcome in self._run(source, rows.select(source.schema.names), works, part):
            history = work.history
            if outcome.is_lost:
                history.rewind(history.last, timing.horizon)
                _check_not_live(work.run.key, history)
                continue
            if end < AFTER_ALL and outcome.states[-1:] == [None]:
                raise RejectError(part.warning)  # A backfill cannot go on without its checkpoints.
            if history.is_stale:
                part.replaced += _list_replaced(source, work, timing.horizon, end)
            _add_checkpoints(work, outcome, timing)
            part.rows += len(work.hashes)
            history.skip = 0
            history.resume, history.is_stale = (None, False) if end == AFTER_ALL else (end, history.is_stale)
        return part

    def encode_live_states(self, source: StepInput, keys: Mapping[str, History], horizon: int) -> str:
        """Fetch the states that only the runner has. Return a warning if one cannot be encoded."""
        works = [
            _Work(history, KeyRun(key, is_live=True))
            for key, history in keys.items()
            if history.checkpoints and history.checkpoints[-1].is_live
        ]
        part = Part()
        for work, outcome in self._run(source, pa.table({}), works, part):
            if outcome.is_lost:
                work.history.rewind(work.history.last, horizon)
            else:
                work.history.checkpoints[-1].state = outcome.states[-1]
        return part.warning

    def _read_part(self, source: StepInput, keys: Mapping[str, History]) -> tuple[pa.Table, int]:
        """Return the next rows, and the time before which they are complete."""
        starts = {key: history.resume for key, history in keys.items() if history.resume is not None}
        region = _find_unread_region(source, keys, starts)
        self._cuts = [cut for cut in self._cuts if region and cut > region[0].start]
        end = self._cuts[0] if self._cuts else AFTER_ALL
        rows_max = source.slicer.limit_part_rows(PART_ROWS)
        rows = source.read(clip_region(region, end=end), starts, rows_max + 1)
        if rows.num_rows <= rows_max:
            return rows, end
        # With known cuts, the following parts need not scan all later rows.
        self._cuts = self._cuts or evaluation.find_cuts(source.slicer, region, rows_max // 2 or 1)
        times = rows[TIME].to_pylist()
        end = max(times)
        if min(times) < end:
            return rows.filter([time < end for time in times]), end
        return source.read(clip_region(region, end=end + 1), starts, None), end + 1

    def _run(
        self, source: StepInput, rows: pa.Table, works: list[_Work], part: Part
    ) -> Iterator[tuple[_Work, KeyOutcome]]:
        yield from ((work, KeyOutcome()) for work in works if not (work.events or work.run.is_live))
        works = [work for work in works if work.events or work.run.is_live]
        size = _CODEC_REQUEST_KEYS_MAX if source.step.has_codec else _REQUEST_KEYS_MAX
        heads = {work.run.key: work.history.checkpoints[-1] for work in works if work.history.checkpoints}
        self._states.load_states(source.snapshot, heads)
        for start in range(0, len(works), size):
            batch = works[start : start + size]
            for work in batch:
                work.run.state = heads[work.run.key].state if work.run.key in heads else None
            indexes = [index for work in batch for index in range(work.offset, work.offset + len(work.hashes))]
            content = encode_rows(rows.take(indexes) if indexes else rows.slice(0, 0))
            reply = self._runner.run(RunRequest(source.step.id, content, [work.run for work in batch]))
            _add_reply(part, reply)
            yield from zip(batch, reply.keys, strict=True)


def _find_unread_region(source: StepInput, keys: Mapping[str, History], starts: Mapping[str, int]) -> Region:
    by_device: dict[str | None, int] = {}
    for key, start in starts.items():
        device = keys[key].device if source.is_by_device else None
        by_device[device] = min(start, by_device.get(device, start))
    earliest = sorted(by_device.items(), key=lambda item: item[1])[: DEVICES_MAX + 1]
    return merge_spans(
        (Span(start, AFTER_ALL, None if device is None or "\0" in device else (device,)) for device, start in earliest),
        2,
    )


def _plan_run(source: StepInput, work: _Work, timing: Timing, *, is_last: bool) -> None:
    step = source.step
    run = work.run
    head = work.history.checkpoints[-1] if work.history.checkpoints else None
    if head is not None:
        run.previous_us = head.row_us
        run.is_idle = head.last > head.row_us
    work.events = run.times
    row_us: int | None
    if run.times:
        row_us = run.times[-1]
    elif run.is_idle:
        row_us = None
    else:
        row_us = run.previous_us
    if is_last and step.idle_us and row_us is not None and timing.watermark_us is not None:
        run.ends_idle = row_us + step.idle_us < timing.watermark_us
        work.events = [*run.times, row_us + step.idle_us] if run.ends_idle else run.times
    if work.events:
        # Earlier parts end with a checkpoint. Otherwise a row that fails in a later part would undo them, forever.
        run.is_live = head is not None and head.is_live
        run.keeps_live = step.has_codec and is_last
        boundaries = list_boundaries(work.events[-1], timing.now_us, timing.horizons, is_coarse=step.has_codec)
        run.cuts = find_cuts(work.events, head.last if head is not None and run.is_live else None, boundaries)


def _add_reply(part: Part, reply: RunReply) -> None:
    if reply.error:
        raise RejectError(reply.error)
    for table, contents in reply.results.items():
        part.results.setdefault(table, []).extend(map(decode_rows, contents))
    part.failures += reply.failures
    part.warning = reply.warning or part.warning


def _check_not_live(key: str, history: History) -> None:
    if history.checkpoints and history.checkpoints[-1].is_live:
        raise RejectError(f"the state of key {key} was lost before it could be stored")


def _list_replaced(source: StepInput, work: _Work, horizon: int, end: int) -> list[tuple[str, int, int]]:
    """Return the ranges of the results that follow the key's current state."""
    run = work.run
    start = work.history.last + 1
    ranges = [(run.key, max(start, horizon), end)]
    if source.step.idle_us and run.previous_us is not None and work.events:
        # The only result that can still be made before the horizon is that of the idle function.
        idle_us = run.previous_us + source.step.idle_us
        ranges += [(run.key, idle_us, idle_us + 1)] if start <= idle_us < horizon else []
    return ranges


def _add_checkpoints(work: _Work, outcome: KeyOutcome, timing: Timing) -> None:
    events = work.events
    run = work.run
    checkpoints = work.history.checkpoints
    if not events:
        return
    for (start, stop), state in zip(pairwise([0, *run.cuts, len(events)]), outcome.states, strict=True):
        if stop == 0:
            checkpoints[-1].state = state
            continue
        hashes = work.hashes[start:stop]
        row_us = run.times[min(stop, len(run.times)) - 1] if run.times else checkpoints[-1].row_us
        checkpoints.append(
            Checkpoint(events[start], events[stop - 1], row_us, len(hashes), sum(hashes) % HASH_MODULUS, state)
        )
    if len(checkpoints) > 1:
        work.history.thin(list_boundaries(events[-1], timing.now_us, timing.horizons), timing.horizon)
