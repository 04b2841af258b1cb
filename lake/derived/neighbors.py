"""Search the lake for the neighbors that `lag`, `lead`, ROWS frames, ASOF joins and sessions depend on.

The search runs on the rows that pass the query's own filter. Neighbors are counted by distinct times, so the result
does not depend on the order of rows with equal times.

Limits: the search for the neighbors of given rows starts with ten minutes and widens until it has found them. The
search for the rows that a change affects reads the key and time columns of all later rows of the changed devices,
because the partitions of deleted rows are not known. For `lead` it reads all earlier rows, unless rows were only added.
"""

from collections.abc import Callable, Iterator
from typing import Any

from lake.derived.plan import HOUR_US, Neighbors
from lake.tables.row_regions import span_condition
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Span

_WIDTHS_US = (HOUR_US // 6, 4 * HOUR_US, 128 * HOUR_US, 4096 * HOUR_US, AFTER_ALL - BEFORE_ALL)
_BACKWARD, _FORWARD = -1, 1


class NeighborSearch:
    """Widens spans by one step of a reach. `run` returns the only row of a SELECT over the plan's inputs."""

    def __init__(self, step: Neighbors, scan: int, run: Callable[[str], dict[str, Any]]) -> None:
        self._step = step
        self._device = "device" if scan in step.device_scans else None
        self._run = run
        self._keys = "".join(f"key{index}, " for index in range(step.keys))
        same = (f"probe.key{index} IS NOT DISTINCT FROM near.key{index}" for index in range(step.keys))
        self._same_keys = " AND ".join(same) or "true"

    def find_needed(self, span: Span) -> Span:
        """Return the input that the results in `span` depend on."""
        if self._step.gap is not None:
            return self._cover_sessions(span, self._step.gap)
        start = self._find_neighbors(span, _BACKWARD, self._step.before)
        return Span(start, self._find_neighbors(span, _FORWARD, self._step.after), span.devices).clamp()

    def find_affected(self, span: Span, *, has_only_additions: bool = False) -> Span:
        """Return the results that depend on the input in `span`.

        With `has_only_additions`, no row has left the span, so each partition that has changed has a row in it.
        """
        if self._step.gap is not None:
            return self._cover_sessions(span, self._step.gap)

        find_start = self._find_neighbors if has_only_additions else self._find_dependents
        start = find_start(span, _BACKWARD, self._step.after)
        return Span(start, self._find_dependents(span, _FORWARD, self._step.before), span.devices).clamp()

    def select_last_rows(self, before: int) -> str:
        """Return a SELECT of the device and time of the last rows that later results depend on."""
        rows = f"FROM ({self._step.rows}) WHERE {span_condition(Span(BEFORE_ALL, before), 'time', None)}"
        rank = f"dense_rank() OVER (PARTITION BY {self._keys} true ORDER BY time DESC)"
        device = self._device or "NULL::VARCHAR"
        return f"SELECT DISTINCT {device} AS device, time {rows} QUALIFY {rank} <= {self._step.before}"

    def _select(self, rows: str, span: Span) -> str:
        """Return a SELECT of the distinct keys and times, in microseconds, of the `rows` in `span`."""
        time = f"coalesce(epoch_us(time), CASE WHEN time < 'epoch' THEN {BEFORE_ALL} ELSE {AFTER_ALL} END)"
        where = span_condition(span, "time", self._device)
        return f"SELECT DISTINCT {self._keys} {time} AS time FROM ({rows}) WHERE {where}"  # noqa: S608 - the user's query

    def _select_nearest(self, span: Span, direction: int, count: int) -> str:
        """Return a SELECT of each partition's `count` nearest times in `span`: their number, and the farthest."""
        nearest = f"{'min' if direction == _FORWARD else 'max'}(time, {count})"
        rows = self._select(self._step.rows, span)
        return f"SELECT {self._keys} len({nearest}) AS found, {nearest}[-1] AS time FROM ({rows}) GROUP BY ALL"  # noqa: S608

    def _find_neighbors(self, span: Span, direction: int, count: int) -> int:
        """Return the bound of `span`, moved until it includes `count` more rows of each partition that is in it."""
        bound = span.end if direction == _FORWARD else span.start
        farthest = None
        for beyond in _widen_beyond(span, direction) if count else ():
            row = self._run(
                f"""SELECT {"max" if direction == _FORWARD else "min"}(near.time) AS farthest,
                    count(*) FILTER (near.found IS DISTINCT FROM {count}) AS unfinished
                FROM (SELECT DISTINCT {self._keys} true FROM ({self._select(self._step.probe, span)})) probe
                LEFT JOIN ({self._select_nearest(beyond, direction, count)}) near ON {self._same_keys}"""  # noqa: S608
            )
            farthest = row["farthest"]
            if not row["unfinished"]:
                break
        return bound if farthest is None else int(farthest) + (direction == _FORWARD)

    def _find_dependents(self, span: Span, direction: int, count: int) -> int:
        """Return the bound of `span`, moved past the rows that have one of its rows among their `count` neighbors."""
        bound = span.end if direction == _FORWARD else span.start
        widest = [*_widen_beyond(span, direction)][-1:]
        if not count or not widest:
            return bound
        outermost, closer = ("max", "least") if direction == _FORWARD else ("min", "greatest")
        probe = self._select(self._step.probe, widest[0])
        farthest = self._run(
            f"""SELECT {outermost}({closer}(probe.time, CASE WHEN near.found = {count} THEN near.time END)) AS farthest
            FROM (SELECT {self._keys} {outermost}(time) AS time FROM ({probe}) GROUP BY ALL) probe
            LEFT JOIN ({self._select_nearest(widest[0], direction, count)}) near ON {self._same_keys}"""  # noqa: S608
        )["farthest"]
        return bound if farthest is None else int(farthest) + (direction == _FORWARD)

    def _cover_sessions(self, span: Span, gap: int) -> Span:
        """Return `span`, extended over the sessions that have a row within `gap` of it."""
        start, end = (self._follow_sessions(span, direction, gap) for direction in (_BACKWARD, _FORWARD))
        return Span(start, end, span.devices).clamp()

    def _follow_sessions(self, span: Span, direction: int, gap: int) -> int:
        bound = span.end if direction == _FORWARD else span.start
        distance = None
        for beyond in _widen_beyond(span, direction, 2 * gap):
            # A session goes on until the first row that is more than `gap` from the previous one, or from the bound.
            distance = self._run(
                f"""SELECT max(distance) AS distance FROM (
                    SELECT distance FROM (
                        SELECT *, distance - lag(distance, 1, 0) OVER partition_rows > {gap} AS is_new
                        FROM (SELECT {self._keys} abs(time::HUGEINT - {bound}) AS distance
                            FROM ({self._select(self._step.rows, beyond)}))
                        WINDOW partition_rows AS (PARTITION BY {self._keys} true ORDER BY distance))
                    QUALIFY NOT bool_or(is_new) OVER (PARTITION BY {self._keys} true ORDER BY distance))"""  # noqa: S608
            )["distance"]
            if distance is None or distance + gap < beyond.end - beyond.start:
                break

        if distance is None:
            return bound
        farthest = bound + direction * int(distance)
        return farthest + 1 if direction == _FORWARD else farthest  # A span excludes its end.


def _widen_beyond(span: Span, direction: int, extra_us: int = 0) -> Iterator[Span]:
    """Yield wider and wider spans that adjoin `span` in `direction`. The last one has no bound."""
    for width in _WIDTHS_US:
        if direction == _FORWARD and span.end < AFTER_ALL:
            yield Span(span.end, min(span.end + width + extra_us, AFTER_ALL), span.devices)
        elif direction == _BACKWARD and span.start > BEFORE_ALL:
            yield Span(max(span.start - width - extra_us, BEFORE_ALL), span.start, span.devices)
