"""Print the outcomes of runs as Markdown tables."""

import itertools
import math
import statistics
from collections.abc import Collection, Mapping, Sequence

from benchmarks.support.maintenance_timers import KINDS
from benchmarks.support.measure import median, print_table

from .outcome import Outcome, Sample

_PERIODS = 10


def print_details(outcome: Outcome) -> None:
    """Print the parts of a run, its kinds of maintenance and its processes."""
    print(f"{outcome.program}: {outcome.load.describe()}, for {outcome.load.seconds} s\n")
    first, last = outcome.samples[0], outcome.samples[-1]
    _print_periods(outcome)
    if last.workers:
        _print_maintenance(first, last)

    seconds = last.at_s - first.at_s
    processes = [[name, cost.cpu_s / seconds * 100, cost.peak_mb] for name, cost in outcome.costs.items()]
    print_table(["process", "CPU, % of a core", "peak MB"], processes)


def print_summary(outcomes: Sequence[Outcome]) -> None:
    """Print whether each run has held its rate, and what a reading has cost."""
    results, costs = [], []
    for outcome in outcomes:
        run = [outcome.program, outcome.load.describe()]
        files, hours = "-", "-"
        if outcome.samples[-1].workers:
            files = " / ".join(f"{outcome.count_small_files(quarter):.0f}" for quarter in (1, 2, 3, 4))
            hours = f"{outcome.hours_stored:,}"
        delays = [_format_delays(delays_s.values()) for delays_s in (outcome.row_delays_s, outcome.alarm_delays_s)]
        results.append([*run, outcome.load.seconds, files, hours, *delays, outcome.judge()])
        costs.append([*run, *outcome.compute_cpu_us(), outcome.data_bytes, outcome.index_bytes])

    header = ["program", "readings", "s", "small files in each quarter", "readings in stored hours"]
    print_table([*header, "a row, median / longest s", "an alarm", "result"], results)
    header = ["program", "readings", "CPU µs a reading", "of that, maintenance", "bytes a reading"]
    print_table([*header, "and for hours or the index"], costs)


def _format_delays(delays_s: Collection[float]) -> str:
    return f"{median(delays_s):.2f} / {max(delays_s):.2f}" if delays_s else "-"


def _find_longest(delays_s: Mapping[float, float], first: Sample, last: Sample) -> float:
    return max((delay_s for due_s, delay_s in delays_s.items() if first.at_s <= due_s < last.at_s), default=math.nan)


def _compute_percents(first: Sample, last: Sample, worker: int, clock: str) -> list[float]:
    """Return the percentage of the time between two samples that each kind of maintenance took on `clock`."""
    before, after = first.workers[worker][clock], last.workers[worker][clock]
    return [(after.get(kind, 0.0) - before.get(kind, 0.0)) / (last.at_s - first.at_s) * 100 for kind in KINDS]


def _count_rewritten_rows(sample: Sample) -> int:
    return sum(merge["rows"] for state in sample.workers for merge in state["merges"])


def _describe_lake(period: Sequence[Sample]) -> dict[str, object]:
    """Return the columns about files, queries and maintenance. The first sample is the last of the period before."""
    first, *samples = period
    last = samples[-1]
    busy = [sum(_compute_percents(first, last, worker, "elapsed_s")) for worker in range(len(last.workers))]
    rewritten = _count_rewritten_rows(last) - _count_rewritten_rows(first)
    return {
        "files, mean": round(statistics.fmean(sample.files for sample in samples)),
        "most": max(sample.files for sample in samples),
        "query, median ms": median(sample.query_s * 1000 for sample in samples),
        "longest": max(sample.query_s * 1000 for sample in samples),
        "rows rewritten per reading": rewritten / (last.readings - first.readings or math.nan),
        "maintenance, % of each worker's time": " / ".join(f"{percent:.0f}" for percent in busy),
    }


def _print_periods(outcome: Outcome) -> None:
    samples = outcome.samples
    bounds = sorted({round(part * (len(samples) - 1) / _PERIODS) for part in range(_PERIODS + 1)})
    rows = []
    for start, end in itertools.pairwise(bounds):
        first, last = samples[start], samples[end]
        columns: dict[str, object] = {
            "until s": round(last.at_s - samples[0].at_s),
            "CPU, % of a core": (last.cpu_s - first.cpu_s) / (last.at_s - first.at_s) * 100,
            "longest delay of a row, s": _find_longest(outcome.row_delays_s, first, last),
        }
        if last.workers:
            columns["of an alarm"] = _find_longest(outcome.alarm_delays_s, first, last)
            columns |= _describe_lake(samples[start : end + 1])
        rows.append(columns)
    print_table(list(rows[0]), [list(columns.values()) for columns in rows])


def _print_maintenance(first: Sample, last: Sample) -> None:
    rows = []
    for worker, state in enumerate(last.workers):
        times, cpus = (_compute_percents(first, last, worker, clock) for clock in ("elapsed_s", "cpu_s"))
        pairs = zip([*times, sum(times)], [*cpus, sum(cpus)], strict=True)
        status = state["status"]
        name = f"worker-{worker}, the leader at the end" if status["upkeep"]["elected"] else f"worker-{worker}"
        percents = [f"{time_percent:.1f} / {cpu_percent:.1f}" for time_percent, cpu_percent in pairs]
        rows.append([name, *percents, len(state["merges"]), status["transactions"]])
    print_table(["% of the time / of a core", *KINDS, "all maintenance", "merges done", "transactions"], rows)
