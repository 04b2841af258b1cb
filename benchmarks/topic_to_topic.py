"""Compare ordinary stream jobs from topic to topic with Quix Streams and Bytewax, in CPU time or in delay.

    python benchmarks/topic_to_topic.py [--peers PYTHON] [--release COMMIT] [--messages 100000] [--runs 1]
    python benchmarks/topic_to_topic.py --peers PYTHON --only new-keys --messages 1000000
    python benchmarks/topic_to_topic.py --peers PYTHON --delay [--seconds 15]
    python benchmarks/topic_to_topic.py --quick

A topic with 4 partitions has JSON orders, whose record key is one of 1,000 customers. Each job writes to a second one:

    filter     the half of the orders with the larger amounts
    unique     each order once, although every tenth message is a repeat
    total      each order with its customer's running total
    new-keys   the same with a new customer in each message, so the state has as many keys as there are messages
    window     each customer's count and sum in each minute
    join       each order with its customer's name, from a third topic

One system works at a time, each on a new embedded log, and with their default settings.
`support/topic_jobs/programs.py` has their code. All have a durable state and deliver at least once, but they differ:

- Edgewater runs a mapping, a worker, the job and an export. It also stores the orders and the results as tables, and
  would correct results for a late order. Its messages have an id and a time as well. It sends open windows too.
- Quix Streams has its state in RocksDB and a changelog topic, and commits every 5 s. It needs no repartitioning.
- Bytewax has its state in memory, with a snapshot in SQLite every 10 s. For `unique`, it has a set of ids for each
  customer, where the others have an entry for each order. Its join takes the latest name, not that at the order's time.

CPU time: a system answers a small burst, and is then measured from a burst of `--messages` until it has sent all
results and shut down. That includes the commit, checkpoint or snapshot that it had put off. The shutdown of a run
without the second burst is subtracted. Edgewater refreshes the stored tables of `window` and `join` once a minute, so
their burst is sent shortly before that. The refresh and the wait for it count. The Kafka server's time is shown apart.

`--delay`: after the small burst, 200 messages a second are sent for `--seconds`. A delay lasts from the producer's call
until a consumer has the result. The share of a core is that of the system's processes meanwhile. `window` is left out.

`--peers` names a Python with `pip install quixstreams 'bytewax[kafka]'`; Bytewax 0.21 has no build beyond Python 3.12.
`--release` also measures an earlier commit. The figures are medians of `--runs`. The exit status is 1 if any result
differs from a recomputation.
"""

import argparse
import json
import math
import sys
import time
from collections import deque
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer, TopicPartition

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import TreeMeter, median, percentile, print_table
from benchmarks.support.site_project import THIS_CODE
from benchmarks.support.topic_jobs.systems import QUIX_STREAMS, Edgewater, Peer, Run, System, start_run
from benchmarks.support.topic_jobs.workloads import CUSTOMERS, WORKLOADS, Workload
from benchmarks.support.topics import PARTITIONS, TIMEOUT_S, wait_for
from lake.refresh.stored_tables import INTERVAL_S
from tests.support.services.released import released_program

MESSAGES_PER_S = 200
SETTLE_S = 1.0
"""The pause after the first burst's results, in which a system finishes with that burst."""
BURST_LEAD_S = 6.0
"""How long before a stored table's refresh a burst is sent, for each 100,000 messages."""
BURST_RUN_S = 20.0
"""The time that is allowed for another run while a burst waits for that, for each 100,000 messages."""
SERVICES = ("mapping", "worker", "job", "export")
ALL = "all"
KAFKA = "Kafka"
DELAY_FIGURES = ("median delay, s", "99th percentile, s", "share of a core, %")

Case = tuple[Workload, System]
Figures = dict[str, float]
Medians = Callable[[Workload, System, str], float]


class Burst(NamedTuple):
    workload: Workload
    system: System
    messages: int

    @property
    def has_stored_table(self) -> bool:
        return isinstance(self.system, Edgewater) and (self.workload.has_windows or self.workload.reads_customers)

    @property
    def waits_for_refresh(self) -> bool:
        return self.has_stored_table and self.messages > 0


def scale(seconds: float, messages: int) -> float:
    return seconds * max(1, messages / 100_000)


def wait_for_refresh(run: Run) -> None:
    """Wait until the stored table has all results. The export of a join does not wait for that."""
    expected = run.compute_expected().total()
    with lake.open(run.folder / "lake") as here:

        def is_refreshed() -> bool:
            snapshot = here.snapshot()
            return "results" in snapshot.tables and snapshot.rows("results") >= expected

        wait_for(is_refreshed, run.services.values(), "the refresh")


def measure_burst(burst: Burst, pause_until: Callable[[float], None]) -> Figures:
    """Return the CPU seconds of a second burst, which may be empty, and of the shutdown."""
    first_burst, second_burst = burst.workload.create_bursts(burst.messages)
    with start_run(burst.system, burst.workload, first_burst) as run:
        if burst.has_stored_table:
            wait_for_refresh(run)
        refreshed_s = time.monotonic()
        run.wait_for_results()
        if burst.waits_for_refresh:
            # A minute of idle services would otherwise count as the cost of the burst.
            pause_until(refreshed_s + INTERVAL_S - SETTLE_S - scale(BURST_LEAD_S, burst.messages))
        time.sleep(SETTLE_S)

        before = run.read_cpu_times()
        log_meter = TreeMeter(run.log.pid)
        log_meter.restart()
        sent_s = time.monotonic()
        run.send(second_burst)
        run.wait_for_results()
        if burst.has_stored_table:
            wait_for_refresh(run)

        times = {name: cpu_s - before[name] for name, cpu_s in run.stop().items()}
        times |= {ALL: sum(times.values()), KAFKA: log_meter.read().cpu_s}
        elapsed_s = time.monotonic() - sent_s
        run.check_results()

    what = f"{burst.workload.name}, {burst.system.name}, {burst.messages:,} messages in {elapsed_s:.1f} s"
    report(f"{what}; CPU s", times)
    return times


def measure_further_messages(cases: list[Case], messages: int) -> dict[Case, Figures]:
    """Return CPU µs for each service, for ALL of them, and for KAFKA."""
    bursts = [Burst(*case, size) for case in cases for size in (0, messages)]
    others = deque(burst for burst in bursts if not burst.waits_for_refresh)
    times: dict[Burst, Figures] = {}

    def measure(burst: Burst) -> None:
        times[burst] = measure_burst(burst, run_others_until)

    def run_others_until(end_s: float) -> None:
        while others and time.monotonic() + scale(BURST_RUN_S, messages) < end_s:
            measure(others.popleft())
        time.sleep(max(0, end_s - time.monotonic()))

    for burst in bursts:
        if burst.waits_for_refresh:
            measure(burst)
    while others:
        measure(others.popleft())

    figures = {}
    for case in cases:
        with_burst, without = times[Burst(*case, messages)], times[Burst(*case, 0)]
        figures[case] = {name: (with_burst[name] - without[name]) / messages * 1e6 for name in with_burst}
    return figures


def report(what: str, figures: Figures) -> None:
    print(f"{what}: " + ", ".join(f"{name} {value:.3g}" for name, value in figures.items()), file=sys.stderr)


def measure_delay(workload: Workload, system: System, seconds: float) -> Figures:
    first_burst, _ = workload.create_bursts(0)
    sent_s: dict[int, float] = {}
    delays_s: list[float] = []
    with (
        start_run(system, workload, first_burst) as run,
        closing(Consumer({"bootstrap.servers": run.log.bootstrap_servers, "group.id": "delay"})) as consumer,
    ):

        def receive(until_s: float) -> None:
            while (left_s := until_s - time.monotonic()) > 0:
                if (record := consumer.poll(max(left_s, 0.001))) is not None:
                    message = json.loads(record.value() or b"")
                    row = message.get("row", message)
                    if row and row["id"] in sent_s:
                        delays_s.append(time.monotonic() - sent_s[row["id"]])

        run.wait_for_results()
        consumer.assign([TopicPartition("out", partition, 0) for partition in range(PARTITIONS)])
        receive(time.monotonic() + SETTLE_S)
        first_results = run.compute_expected().total()

        before_s = sum(run.read_cpu_times().values())
        started_s = time.monotonic()
        for position in range(math.ceil(seconds * MESSAGES_PER_S)):
            order = workload.create_order(len(first_burst) + position, time.time_ns() // 10**6)
            if order.id >= len(first_burst):
                sent_s.setdefault(order.id, time.monotonic())
            run.send([order])
            receive(started_s + (position + 1) / MESSAGES_PER_S)
        share = (sum(run.read_cpu_times().values()) - before_s) / (time.monotonic() - started_s)

        expected = run.compute_expected().total() - first_results
        while len(delays_s) < expected and time.monotonic() < started_s + seconds + TIMEOUT_S:
            if not all(service.alive for service in run.services.values()):
                break
            receive(time.monotonic() + 0.1)
        run.wait_for_results()
        run.check_results()

    figures = dict(zip(DELAY_FIGURES, (median(delays_s), percentile(delays_s, 0.99), 100 * share), strict=True))
    report(f"{workload.name}, {system.name}", figures)
    return figures


def print_cpu_times(workloads: list[Workload], systems: list[System], get: Medians) -> None:
    names = [system.name for system in systems]
    rows = []
    for workload in workloads:
        ours, *others = (get(workload, system, ALL) for system in systems)
        rows.append([workload.title, ours, *others, *(ours / other if other > 0 else math.nan for other in others)])
    print_table(["CPU µs of a further message", *names, *(f"times {name}" for name in names[1:])], rows)

    for system in systems:
        if isinstance(system, Edgewater):
            rows = [[workload.title, *(get(workload, system, name) for name in SERVICES)] for workload in workloads]
            print_table([f"CPU µs of {system.name}", *SERVICES], rows)

    rows = [[workload.title, *(get(workload, system, KAFKA) for system in systems)] for workload in workloads]
    print_table(["CPU µs of the Kafka server", *names], rows)


def print_delays(workloads: list[Workload], systems: list[System], get: Medians) -> None:
    for figure in DELAY_FIGURES:
        rows = [[workload.title, *(get(workload, system, figure) for system in systems)] for workload in workloads]
        print_table([figure, *(system.name for system in systems)], rows)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, help="the jobs to run")
    parser.add_argument("--messages", type=int, default=100_000, help="the size of the measured burst")
    parser.add_argument("--delay", action="store_true", help="measure the delay instead of a burst's CPU time")
    parser.add_argument("--seconds", type=float, default=15.0, help="how long --delay sends")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--peers", type=Path, help="a Python that has Quix Streams and Bytewax")
    parser.add_argument("--release", metavar="COMMIT", help="also run this earlier commit")
    parser.add_argument("--quick", action="store_true", help="only see that it works; the figures are noise")
    arguments = parser.parse_args()

    if arguments.quick:
        arguments.messages, arguments.seconds = 2 * CUSTOMERS, 2.0
        arguments.only = arguments.only or ["unique"]
    if arguments.messages < CUSTOMERS:
        parser.error(f"--messages must be at least {CUSTOMERS}")
    if arguments.seconds < 1 or arguments.runs < 1:
        parser.error("--seconds and --runs must be at least 1")
    if arguments.delay and "window" in (arguments.only or ()):
        parser.error("--delay cannot measure window, whose results wait for the end of a minute")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    systems: list[System] = [Edgewater(THIS_CODE)]
    if arguments.release:
        systems.append(Edgewater(arguments.release, released_program(arguments.release)))
    if arguments.peers:
        systems += [Peer(name, arguments.peers.absolute()) for name in (QUIX_STREAMS, "Bytewax")]

    workloads = [WORKLOADS[name] for name in arguments.only or WORKLOADS]
    if arguments.delay:
        workloads = [workload for workload in workloads if not workload.has_windows]
    cases = [(workload, system) for workload in workloads for system in systems]

    def measure_all() -> dict[Case, Figures]:
        if arguments.delay:
            return {case: measure_delay(*case, arguments.seconds) for case in cases}
        return measure_further_messages(cases, arguments.messages)

    runs = [measure_all() for _ in range(arguments.runs)]

    def get_median(workload: Workload, system: System, figure: str) -> float:
        return median(run[workload, system][figure] for run in runs)

    print_figures = print_delays if arguments.delay else print_cpu_times
    print_figures(workloads, systems, get_median)
    print("each result equals its recomputation")


if __name__ == "__main__":
    main()
