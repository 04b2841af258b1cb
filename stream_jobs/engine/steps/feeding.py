"""Give the unread rows of keys to the runner, one bounded part at a time, and add checkpoints to their histories."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from lake.derived import evaluation
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, DEVICES_MAX, Region, Span, clip_region, merge_spans
from stream_jobs.jobs.work_size import WorkSize

from .history import HASH_MODULUS, Checkpoint, History, find_cuts, list_boundaries
from .key_indexes import KeyQueue
from .protocol import (
    Failure,
    KeyOutcome,
    KeyRun,
    RunReply,
    RunRequest,
    StepDescription,
    StepRunner,
    decode_rows,
    encode_rows,
)
from .results import Range
from .row_labels import HASH, KEY, TIME
from .state_entries import StateTable
from .step_input import StepInput

PART_ROWS = 50_000
"""A part has at most this many rows, unless more have the same time. That of a slow function has fewer."""
_FIRST_REQUEST_ROWS_MAX = 2000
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
    replaced: list[Range] = field(default_factory=list)
    warning: str = ""
    seconds: float = 0.0
    """The time that the function took."""
    rows_by_slot: Counter[int] = field(default_factory=Counter)
    is_last: bool = True
    """Only the last part of a backlog makes the idle calls that are due."""


class _Work(msgspec.Struct, gc=False):
    """A key's run, and the range of the part's rows that it gets."""

    history: History
    run: KeyRun
    start: int = 0
    stop: int = 0
    events: Sequence[int] = ()
    """The times of the rows, and of the idle call after them."""


class Feeder:
    """Feeds the keys of one step. Methods raise RetryError if the runner dies, and RejectError if the step is stuck."""

    def __init__(self, runner: StepRunner, states: StateTable) -> None:
        self._runner = runner
        self._states = states
        self._cuts: list[int] = []
        self._size = WorkSize()

    def feed(self, source: StepInput, keys: Mapping[str, History], timing: Timing, limit: int = AFTER_ALL) -> Part:
        """Process the earliest unread rows of `keys`, and call the idle function where that is due.

        Other keys have unread rows from the time `limit` on, so the part ends there at the latest.
        """
        rows, end = self._read_part(source, keys, limit)
        works = _plan_works(source.step, rows, keys, end, timing)
        hashes = rows[HASH].to_pylist()
        part = Part(is_last=end == AFTER_ALL)
        has_idle_calls = bool(source.step.idle_us)
        for work, outcome in self._run(source, rows.select(source.schema.names), works, part):
            history = work.history
            if outcome.is_lost:
                history.rewind(history.last, timing.horizon)
                _check_not_live(work.run.key, history)
                continue
            if end < AFTER_ALL and outcome.states[-1:] == [None]:
                raise RejectError(part.warning)  # A backfill cannot go on without its checkpoints.

            # A stale key may have a result of the idle function, which must stay until the last part repeats the call.
            is_done = part.is_last or (history.unread_until < end and not (history.is_stale and has_idle_calls))
            if history.is_stale:
                part.replaced += _list_replaced(source, work, timing.horizon, AFTER_ALL if is_done else end)
            _add_checkpoints(work, outcome, hashes, timing)
            part.rows += work.stop - work.start
            part.rows_by_slot[history.slot] += work.stop - work.start
            history.skip = 0
            if is_done:
                history.resume = None
                history.unread_until = BEFORE_ALL
                history.is_stale = False
            else:
                history.resume = end

        first_times = next((work.run.times for work in works if work.run.times), [0])
        is_indivisible = part.rows == len(first_times) and first_times[0] == first_times[-1]
        self._size.record(part.rows, part.seconds, is_indivisible=is_indivisible)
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

    def _read_part(self, source: StepInput, keys: Mapping[str, History], limit: int) -> tuple[pa.Table, int]:
        """Return the next rows, and the time before which they are complete."""
        starts = {key: history.resume for key, history in keys.items() if history.resume is not None}
        region = find_unread_region(source, keys, starts)
        self._cuts = [cut for cut in self._cuts if region and cut > region[0].start]
        if not self._cuts and source.is_long(region):
            self._cuts = _find_part_ends(source, region)

        end = min(self._cuts[0], limit) if self._cuts else limit
        rows_max = min(source.slicer.limit_part_rows(PART_ROWS), self._size.rows)
        rows = source.read(clip_region(region, end=end), starts, rows_max + 1)
        if rows.num_rows <= rows_max:
            return rows, end

        # With known cuts, the following parts need not scan all later rows.
        self._cuts = self._cuts or _find_part_ends(source, region)
        end = pc.max(rows[TIME]).as_py()
        if pc.min(rows[TIME]).as_py() < end:
            return rows.filter(pc.less(rows[TIME], end)), end

        # All these rows have the same time, and a part cannot end among them.
        rows = source.read(clip_region(region, end=end + 1), starts, None)
        # With that many keys, a last part without rows would cost almost as much as this one.
        has_later_rows = source.read(clip_region(region, end + 1), starts, 1).num_rows > 0
        return rows, end + 1 if has_later_rows else limit

    def _run(
        self, source: StepInput, rows: pa.Table, works: list[_Work], part: Part
    ) -> Iterator[tuple[_Work, KeyOutcome]]:
        """Yield each work with its outcome. Once the function has taken too long, leave the rest to the next part."""
        for work in works:
            if not (work.events or work.run.is_live):
                yield work, KeyOutcome()  # The runner has nothing to do for this key.

        works = [work for work in works if work.events or work.run.is_live]
        heads = {work.run.key: work.history.checkpoints[-1] for work in works if work.history.checkpoints}
        self._states.load_states(source.snapshot, heads)

        for batch in _split_into_requests(source.step, works, self._size.rows):
            if heads:
                for work in batch:
                    if (head := heads.get(work.run.key)) is not None:
                        work.run.state = head.state
            content = encode_rows(_select_rows(rows, batch))
            request = RunRequest(source.step.id, content, [work.run for work in batch], source.time_column)
            reply = self._runner.run(request)
            _add_reply(part, reply)
            yield from zip(batch, reply.keys, strict=True)
            if part.seconds > 1.5 * self._size.target_s:
                return


def take_next_keys(pending: KeyQueue) -> list[str]:
    """Remove and return the keys whose unread rows begin first. They are enough to fill a part."""
    return pending.pop_first(PART_ROWS)


def _split_into_requests(step: StepDescription, works: list[_Work], rows_max: int) -> Iterator[list[_Work]]:
    """Yield requests of doubling size, between which a part can end.

    That is needed if many keys have rows of the same time, or if the function has suddenly become slow.
    """
    keys_max = _CODEC_REQUEST_KEYS_MAX if step.has_codec else _REQUEST_KEYS_MAX
    if not step.is_batch:  # Each request would pay the fixed cost of a call again.
        rows_max = min(rows_max, _FIRST_REQUEST_ROWS_MAX)

    request: list[_Work] = []
    total_rows = 0
    for work in works:
        request.append(work)
        total_rows += len(work.events)
        if total_rows >= rows_max or len(request) == keys_max:
            yield request
            request = []
            rows_max = max(rows_max, 2 * total_rows)
    if request:
        yield request


def _find_part_ends(source: StepInput, region: Region) -> list[int]:
    rows_max = source.slicer.limit_part_rows(PART_ROWS)
    return evaluation.find_cuts(source.slicer, region, rows_max * 3 // 4 or 1)


def find_unread_region(source: StepInput, keys: Mapping[str, History], starts: Mapping[str, int]) -> Region:
    by_device: dict[str | None, int] = {}
    is_by_device = source.is_by_device
    for key, start in starts.items():
        device = keys[key].device if is_by_device else None
        if start < by_device.get(device, AFTER_ALL + 1):
            by_device[device] = start

    earliest = sorted(by_device.items(), key=lambda item: item[1])[: DEVICES_MAX + 1]
    spans = []
    for device, start in earliest:
        if device is None or "\0" in device:
            spans.append(Span(start, AFTER_ALL))
        else:
            spans.append(Span(start, AFTER_ALL, (device,)))
    return merge_spans(spans, 2)


def _plan_works(
    step: StepDescription, rows: pa.Table, keys: Mapping[str, History], end: int, timing: Timing
) -> list[_Work]:
    """Return the work for each key, in the order of `rows`, which are complete before the time `end`."""
    times = rows[TIME].to_pylist()
    groups = pc.run_end_encode(rows[KEY].combine_chunks())
    ranges = dict(zip(groups.values.to_pylist(), pairwise([0, *groups.run_ends.to_pylist()]), strict=True))
    ranges |= dict.fromkeys(keys.keys() - ranges.keys(), (len(times), len(times)))

    is_last = end == AFTER_ALL
    works = []
    for key, (start, stop) in ranges.items():
        history = keys[key]
        # A key without unread rows waits for the last part. An earlier one would move its `resume` back to `end`.
        if is_last or (history.resume is not None and history.resume < end):
            unread = min(start + history.skip, stop) if history.skip else start
            work = _Work(history, KeyRun(key, times[unread:stop]), unread, stop)
            _plan_run(step, work, timing, is_last)
            works.append(work)
    return works


def _plan_run(step: StepDescription, work: _Work, timing: Timing, is_last: bool) -> None:
    run = work.run
    head = work.history.checkpoints[-1] if work.history.checkpoints else None
    if head is not None:
        run.previous_us = head.row_us
        run.is_idle = head.is_idle

    work.events = run.times
    if is_last and step.idle_us and timing.watermark_us is not None:
        _plan_idle_call(work, step.idle_us, timing.watermark_us)
    if not work.events:
        return

    if head is not None and head.is_live:
        run.is_live = True
    # Earlier parts end with a checkpoint. Otherwise a row that fails in a later part would undo them, forever.
    run.keeps_live = step.has_codec and is_last
    if len(work.events) > 1 or run.is_live:
        boundaries = list_boundaries(work.events[-1], timing.now_us, timing.horizons, is_coarse=step.has_codec)
        run.cuts = find_cuts(work.events, head.last if head is not None and run.is_live else None, boundaries)


def _plan_idle_call(work: _Work, idle_us: int, watermark_us: int) -> None:
    run = work.run
    if run.times:
        row_us = run.times[-1]
    elif run.is_idle or run.previous_us is None:
        return  # The call has been made, or the key has never had a row.
    else:
        row_us = run.previous_us
    if row_us + idle_us < watermark_us:
        run.ends_idle = True
        work.events = [*run.times, row_us + idle_us]


def _select_rows(rows: pa.Table, works: Sequence[_Work]) -> pa.Table:
    """Return the rows of `works`. They are adjacent unless some have been read before."""
    first = works[0].start
    count = works[-1].stop - first
    if count == sum(work.stop - work.start for work in works):
        return rows.slice(first, count)
    return rows.take(pa.array([index for work in works for index in range(work.start, work.stop)], pa.int64()))


def _add_reply(part: Part, reply: RunReply) -> None:
    if reply.error:
        raise RejectError(reply.error)
    for table, contents in reply.results.items():
        part.results.setdefault(table, []).extend(map(decode_rows, contents))
    part.failures += reply.failures
    part.seconds += reply.seconds
    part.warning = reply.warning or part.warning


def _check_not_live(key: str, history: History) -> None:
    if history.checkpoints and history.checkpoints[-1].is_live:
        raise RejectError(f"the state of key {key} was lost before it could be stored")


def _list_replaced(source: StepInput, work: _Work, horizon: int, end: int) -> list[Range]:
    """Return the ranges of the results that follow the key's current state."""
    run = work.run
    start = work.history.last + 1
    ranges = [Range(run.key, max(start, horizon), end)]
    if source.step.idle_us and run.previous_us is not None and work.events:
        # The only result that can still be made before the horizon is that of the idle function.
        idle_us = run.previous_us + source.step.idle_us
        if start <= idle_us < horizon:
            ranges.append(Range(run.key, idle_us, idle_us + 1))
    return ranges


def _add_checkpoints(work: _Work, outcome: KeyOutcome, part_hashes: Sequence[int], timing: Timing) -> None:
    events = work.events
    run = work.run
    checkpoints = work.history.checkpoints
    if not events:
        return

    hashes = part_hashes[work.start : work.stop]
    if not run.cuts and not run.ends_idle:
        (state,) = outcome.states
        checkpoints.append(
            Checkpoint(events[0], events[-1], events[-1], len(hashes), sum(hashes) % HASH_MODULUS, state)
        )
    else:
        _add_cut_checkpoints(work, outcome, hashes)

    if len(checkpoints) > 1:
        work.history.thin(list_boundaries(events[-1], timing.now_us, timing.horizons), timing.horizon)


def _add_cut_checkpoints(work: _Work, outcome: KeyOutcome, key_hashes: Sequence[int]) -> None:
    events = work.events
    run = work.run
    checkpoints = work.history.checkpoints
    for (start, stop), state in zip(pairwise([0, *run.cuts, len(events)]), outcome.states, strict=True):
        if stop == 0:
            checkpoints[-1].state = state
            continue
        hashes = key_hashes[start:stop]
        row_us = run.times[min(stop, len(run.times)) - 1] if run.times else checkpoints[-1].row_us
        checkpoints.append(
            Checkpoint(events[start], events[stop - 1], row_us, len(hashes), sum(hashes) % HASH_MODULUS, state)
        )
