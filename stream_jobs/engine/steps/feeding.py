"""Give the unread rows of keys to the runner, one bounded part at a time, and add checkpoints to their histories."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from lake.derived import evaluation
from lake.snapshots.progress import SLOTS
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, DEVICES_MAX, Region, Span, clip_region, merge_spans
from stream_jobs.jobs.work_size import WorkSize

from .history import HASH_MODULUS, Checkpoint, History, find_cuts, list_boundaries
from .protocol import Failure, KeyPlan, RunReply, RunRequest, StepDescription, StepRunner, decode_rows, encode_rows
from .results import Range
from .row_labels import HASH, KEY, TIME
from .state_entries import StateTable
from .step_input import StepInput

PART_ROWS = 50_000
"""A part has at most this many rows, unless more have the same time. That of a slow function has fewer."""
_PART_KEYS_MIN = 5000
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


@dataclass(slots=True)
class _Work:
    """The rows of a part and their keys, as columns. The attributes are those of a `RunRequest`."""

    rows: pa.Table
    times: list[int]
    hashes: list[int]
    keys: list[str]
    ends: list[int]
    plans: dict[str, KeyPlan] = field(default_factory=dict)


class Feeder:
    """Feeds the keys of one step. Methods raise RetryError if the runner dies, and RejectError if the step is stuck."""

    def __init__(self, runner: StepRunner, states: StateTable) -> None:
        self._runner = runner
        self._states = states
        self._cuts: list[int] = []
        self._size = WorkSize()

    @property
    def part_keys(self) -> int:
        """How many keys are enough to fill the next part. Some may have no rows, as after a deletion."""
        return min(PART_ROWS, max(self._size.rows, _PART_KEYS_MIN))

    def feed(self, source: StepInput, keys: Mapping[str, History], timing: Timing, limit: int = AFTER_ALL) -> Part:
        """Process the earliest unread rows of `keys`, and call the idle function where that is due.

        Other keys have unread rows from the time `limit` on, so the part ends there at the latest.
        """
        rows, end = self._read_part(source, keys, limit)
        part = Part(is_last=end == AFTER_ALL)
        work = _group_rows(_drop_read_rows(rows, keys), source.schema.names)
        without_rows = keys.keys() - work.keys
        _plan_keys(source.step, work, keys, timing, part.is_last)

        for key in without_rows:
            history = keys[key]
            if part.is_last and (plan := _plan_key(source.step, history, [], timing, is_last=True)).ends_idle:
                work.keys.append(key)
                work.ends.append(len(work.times))
                work.plans[key] = plan
            # A key without unread rows waits for the last part. An earlier one would move its `resume` back to `end`.
            elif part.is_last or (history.resume is not None and history.resume < end):
                _advance(source.step, key, history, end, timing.horizon, part, has_calls=False)

        for first, request, reply in self._run(source, work, keys, part):
            if not part.is_last and reply.warning and _lacks_state(request, reply):
                raise RejectError(part.warning)  # A backfill cannot go on without its checkpoints.
            hashes = work.hashes[first : first + len(request.times)]
            _apply_reply(source.step, request, reply, hashes, keys, end, timing, part)

        is_indivisible = part.rows > 0 and part.rows == work.ends[0] and work.times[0] == work.times[part.rows - 1]
        self._size.record(part.rows, part.seconds, is_indivisible=is_indivisible)
        return part

    def encode_live_states(self, source: StepInput, keys: Mapping[str, History], horizon: int) -> str:
        """Fetch the states that only the runner has. Return a warning if one cannot be encoded."""
        if not source.step.has_codec:
            return ""

        live = [key for key, history in keys.items() if history.is_live]
        work = _Work(pa.table({}), [], [], live, [0] * len(live), dict.fromkeys(live, KeyPlan(is_live=True)))
        part = Part()
        for _, request, reply in self._run(source, work, keys, part):
            for key, state in zip(request.keys, reply.states, strict=True):
                if key in reply.lost:
                    keys[key].rewind(keys[key].last, horizon)
                else:
                    keys[key].checkpoints[-1].state = state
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
        self, source: StepInput, work: _Work, keys: Mapping[str, History], part: Part
    ) -> Iterator[tuple[int, RunRequest, RunReply]]:
        """Yield each request with the index of its first row, and its reply.

        Once the function has taken too long, leave the rest to the next part.
        """
        heads = {key: checkpoints[-1] for key in work.keys if (checkpoints := keys[key].checkpoints)}
        self._states.load_states(source.snapshot, heads)
        states = {key: head.state for key, head in heads.items()}

        first = 0
        for indexes in _split_into_requests(source.step, work.ends, self._size.rows):
            names = work.keys[indexes]
            ends = [end - first for end in work.ends[indexes]]
            request = RunRequest(
                step=source.step.id,
                rows=encode_rows(work.rows.slice(first, ends[-1])),
                times=work.times[first : first + ends[-1]],
                keys=names,
                ends=ends,
                states=[*map(states.get, names)],
                plans={key: work.plans[key] for key in names if key in work.plans},
                time_column=source.time_column,
            )
            reply = self._runner.run(request)
            _add_reply(part, reply)
            yield first, request, reply
            first += ends[-1]
            if part.seconds > 1.5 * self._size.target_s:
                return


def _split_into_requests(step: StepDescription, ends: Sequence[int], rows_max: int) -> Iterator[slice]:
    """Yield the keys of requests of doubling size, between which a part can end.

    That is needed if many keys have rows of the same time, or if the function has suddenly become slow.
    """
    keys_max = _CODEC_REQUEST_KEYS_MAX if step.has_codec else _REQUEST_KEYS_MAX
    if not step.is_batch:  # Each request would pay the fixed cost of a call again.
        rows_max = min(rows_max, _FIRST_REQUEST_ROWS_MAX)

    # The keys that have only an idle call come last, and each counts as a row.
    with_rows = bisect_left(ends, ends[-1]) + 1 if ends and ends[-1] else 0
    rows = ends[-1] if ends else 0
    calls = [*ends[:with_rows], *range(rows + 1, rows + 1 + len(ends) - with_rows)]
    start = 0
    while start < len(calls):
        stop = min(bisect_left(calls, rows_max, start) + 1, start + keys_max, len(calls))
        yield slice(start, stop)
        rows_max = max(rows_max, 2 * calls[stop - 1])
        start = stop


def _find_part_ends(source: StepInput, region: Region) -> list[int]:
    rows_max = source.slicer.limit_part_rows(PART_ROWS)
    return evaluation.find_cuts(source.slicer, region, rows_max * 3 // 4 or 1)


def find_unread_region(source: StepInput, keys: Mapping[str, History], starts: Mapping[str, int]) -> Region:
    if not source.is_by_device:
        return merge_spans([Span(min(starts.values()), AFTER_ALL)] if starts else [])

    by_device: dict[str | None, int] = {}
    for key, start in starts.items():
        device = keys[key].device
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


def _drop_read_rows(rows: pa.Table, keys: Mapping[str, History]) -> pa.Table:
    """Drop the first rows of the keys that continue among rows of the same time."""
    skips = {key: history.skip for key, history in keys.items() if history.skip}
    if not skips:
        return rows

    is_unread = []
    for key in rows[KEY].to_pylist():
        skips[key] = skips.get(key, 0) - 1
        is_unread.append(skips[key] < 0)
    return rows.filter(pa.array(is_unread, pa.bool_()))


def _group_rows(rows: pa.Table, columns: Sequence[str]) -> _Work:
    groups = pc.run_end_encode(rows[KEY].combine_chunks())
    times = rows[TIME].to_pylist()
    hashes = rows[HASH].to_pylist()
    return _Work(rows.select(columns), times, hashes, groups.values.to_pylist(), groups.run_ends.to_pylist())


def _plan_keys(step: StepDescription, work: _Work, keys: Mapping[str, History], timing: Timing, is_last: bool) -> None:
    """Add the plans of the keys that have rows. A single row has no cuts, so it needs one only for these options."""
    has_options = step.has_codec or step.idle_us is not None or step.forget_us is not None
    for key, (start, stop) in zip(work.keys, pairwise([0, *work.ends]), strict=True):
        if has_options or stop - start > 1:
            work.plans[key] = _plan_key(step, keys[key], work.times[start:stop], timing, is_last=is_last)


def _plan_key(step: StepDescription, history: History, times: list[int], timing: Timing, *, is_last: bool) -> KeyPlan:
    # Earlier parts end with a checkpoint. Otherwise a row that fails in a later part would undo them, forever.
    plan = KeyPlan(keeps_live=step.has_codec and is_last)
    if history.checkpoints:
        head = history.checkpoints[-1]
        plan.previous_us = head.row_us
        plan.is_idle = head.is_idle
        plan.is_live = head.is_live

    if is_last and step.idle_us and timing.watermark_us is not None and (times or not plan.is_idle):
        row_us = times[-1] if times else plan.previous_us
        if row_us is not None and row_us + step.idle_us < timing.watermark_us:
            plan.ends_idle = True
            times = [*times, row_us + step.idle_us]

    if len(times) > 1 or (times and plan.is_live):
        boundaries = list_boundaries(times[-1], timing.now_us, timing.horizons, is_coarse=step.has_codec)
        plan.cuts = find_cuts(times, history.last if plan.is_live else None, boundaries)
    return plan


def _add_reply(part: Part, reply: RunReply) -> None:
    if reply.error:
        raise RejectError(reply.error)
    for table, contents in reply.results.items():
        part.results.setdefault(table, []).extend(map(decode_rows, contents))
    part.failures += reply.failures
    part.seconds += reply.seconds
    part.warning = reply.warning or part.warning


def _lacks_state(request: RunRequest, reply: RunReply) -> bool:
    return any(state is None and key not in reply.lost for key, state in zip(request.keys, reply.states, strict=True))


def _apply_reply(
    step: StepDescription,
    request: RunRequest,
    reply: RunReply,
    hashes: list[int],
    keys: Mapping[str, History],
    end: int,
    timing: Timing,
    part: Part,
) -> None:
    """Add the checkpoints of a request, whose rows have these `hashes` and are complete before the time `end`."""
    times = request.times
    rows_by_slot = [0] * SLOTS
    for key, (first, stop), state in zip(request.keys, pairwise([0, *request.ends]), reply.states, strict=True):
        history = keys[key]
        if key in reply.lost:
            history.rewind(history.last, timing.horizon)
            if history.is_live:
                raise RejectError(f"the state of key {key} was lost before it could be stored")
            continue

        _advance(step, key, history, end, timing.horizon, part, has_calls=True)
        rows_by_slot[history.slot] += stop - first
        start = first
        checkpoints = history.checkpoints
        plan = request.plans.get(key)
        if plan is not None and plan.cuts:
            for cut, cut_state in zip(plan.cuts, reply.cut_states[key], strict=True):
                if cut:
                    checkpoints.append(_build_checkpoint(times, hashes, start, first + cut, cut_state))
                else:
                    checkpoints[-1].state = cut_state
                start = first + cut

        if start < stop:
            checkpoints.append(_build_checkpoint(times, hashes, start, stop, state))
        if plan is not None and plan.ends_idle and step.idle_us:
            row_us = checkpoints[-1].row_us
            idle_us = row_us + step.idle_us
            if start < stop:
                checkpoints[-1].last = idle_us
            else:
                checkpoints.append(Checkpoint(idle_us, idle_us, row_us, 0, 0, state))
        if len(checkpoints) > 1:
            history.thin(list_boundaries(checkpoints[-1].last, timing.now_us, timing.horizons), timing.horizon)

    part.rows += sum(rows_by_slot)
    part.rows_by_slot += Counter(dict(enumerate(rows_by_slot)))


def _build_checkpoint(times: list[int], hashes: list[int], start: int, stop: int, state: bytes | None) -> Checkpoint:
    last = times[stop - 1]
    return Checkpoint(times[start], last, last, stop - start, sum(hashes[start:stop]) % HASH_MODULUS, state)


def _advance(
    step: StepDescription, key: str, history: History, end: int, horizon: int, part: Part, *, has_calls: bool
) -> None:
    """Note that a key has read its rows before `end`. Call this before their checkpoints are added."""
    # A stale key may have a result of the idle function, which must stay until the last part repeats the call.
    is_done = part.is_last or (history.unread_until < end and not (history.is_stale and step.idle_us))
    if history.is_stale:
        start = history.last + 1
        part.replaced.append(Range(key, max(start, horizon), AFTER_ALL if is_done else end))
        if step.idle_us and history.checkpoints and has_calls:
            # The only result that can still be made before the horizon is that of the idle function.
            idle_us = history.checkpoints[-1].row_us + step.idle_us
            if start <= idle_us < horizon:
                part.replaced.append(Range(key, idle_us, idle_us + 1))

    history.skip = 0
    if is_done:
        history.resume = None
        history.unread_until = BEFORE_ALL
        history.is_stale = False
    else:
        history.resume = end
