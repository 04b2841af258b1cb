"""Run one job on one system, feed it, check its results, and read the CPU time of its processes."""

import ctypes
import json
import os
import signal
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import Producer

import lake
from benchmarks.support.measure import TreeMeter, descendants
from benchmarks.support.topics import (
    EXPORT,
    TIMEOUT_S,
    count_output,
    create_alarm_service,
    create_service,
    read_records,
    start_log,
    wait_for,
)
from tests.support.processes import Product
from tests.support.services.servers import EmbeddedLog

from .programs import BYTEWAX, CUSTOMERS_MAPPING, EDGEWATER, ORDERS_MAPPING, PROGRAMS, QUIX
from .workloads import CUSTOMERS, Order, Result, Workload, get_name

QUIX_STREAMS = "Quix Streams"
_PR_SET_CHILD_SUBREAPER = 36

CpuTimes = dict[str, float]
"""CPU seconds by the name of a service, including the processes that it has started."""


@dataclass(frozen=True)
class Edgewater:
    name: str
    release: Path | None = None

    def create_services(self, workload: Workload, servers: str, folder: Path) -> dict[str, Product]:
        config = folder / "edgewater.toml"
        mappings = ORDERS_MAPPING + (CUSTOMERS_MAPPING if workload.reads_customers else "")
        config.write_text(mappings + EXPORT.format(table="results", kind="kafka", server=servers))
        (folder / "bench.py").write_text(EDGEWATER.format(job=PROGRAMS[workload.name].edgewater))
        lake.open(folder / "lake", create=True).close()

        mapping: list[str | Path] = ["mapping", "run", "--config", config, "--bootstrap-servers", servers]
        worker: list[str | Path] = ["worker", "run", "--lake", folder / "lake", "--bootstrap-servers", servers]
        return {
            "mapping": create_service(self.release, folder, "mapping", *mapping),
            "worker": create_service(self.release, folder, "worker", *worker),
            "job": create_service(self.release, folder, "worker-bench", *worker, "--job", folder / "bench.py"),
            "export": create_alarm_service(self.release, folder),
        }


@dataclass(frozen=True)
class Peer:
    name: str
    python: Path

    def create_services(self, workload: Workload, servers: str, folder: Path) -> dict[str, Product]:
        programs = PROGRAMS[workload.name]
        source = QUIX.format(job=programs.quix) if self.name == QUIX_STREAMS else BYTEWAX.format(job=programs.bytewax)
        (folder / "bench.py").write_text(source)
        (folder / "state").mkdir()

        service = Product(folder / "run", self.name, [self.python, folder / "bench.py", servers, folder / "state"])
        service.forked = False
        return {"job": service}


type System = Edgewater | Peer


class Run:
    """A system's processes for one job, and the orders that they were sent."""

    def __init__(self, system: System, workload: Workload, log: EmbeddedLog, folder: Path) -> None:
        self.log = log
        self.folder = folder
        self.orders: list[Order] = []
        self.services = system.create_services(workload, log.bootstrap_servers, folder)
        self._system = system
        self._workload = workload
        settings = {"log_level": 0, "queue.buffering.max.messages": 0, "enable.idempotence": True}
        self._producer = Producer({"bootstrap.servers": log.bootstrap_servers, **settings})

    def send_customers(self, time_ms: int) -> None:
        for customer in (f"c-{number}" for number in range(CUSTOMERS)):
            self._producer.produce("customers", json.dumps({"name": get_name(customer)}), customer, timestamp=time_ms)
        self.flush()

    def send(self, orders: Sequence[Order]) -> None:
        for order in orders:
            value = f'{{"id": {order.id}, "cents": {order.cents}}}'
            self._producer.produce("orders", value, order.customer, timestamp=order.time_ms)
        self.orders += orders

    def flush(self) -> None:
        if self._producer.flush(TIMEOUT_S):
            sys.exit("the log has not accepted all messages")

    def compute_expected(self) -> Counter[Result]:
        return Counter(self._workload.recompute(self.orders))

    def wait_for_results(self) -> None:
        """Wait until the output accounts for all orders, whether its values are right or not."""
        self.flush()
        expected = self.compute_expected()

        def count_in_windows(results: Counter[Result]) -> int:
            return sum(count for _, _, count, _ in results)

        with count_output(self.log) as count_records:

            def is_complete() -> bool:
                if count_records() < expected.total():
                    return False
                return not self._workload.has_windows or count_in_windows(self._read()) >= count_in_windows(expected)

            wait_for(is_complete, self.services.values(), "all results")

    def check_results(self) -> None:
        received, expected = self._read(), self.compute_expected()
        if received != expected:
            missing, surplus = expected - received, received - expected
            sys.exit(
                f"WRONG: {self._system.name}, {self._workload.title}: {missing.total()} results are missing, such as "
                f"{list(missing)[:3]}, and {surplus.total()} are surplus, such as {list(surplus)[:3]}"
            )

    def read_cpu_times(self) -> CpuTimes:
        return {name: TreeMeter(service.pid).read().cpu_s for name, service in self.services.items()}

    def stop(self) -> CpuTimes:
        """Shut the services down in the order of the data, and return the CPU time of their whole lives."""
        return {name: _stop_service(service) for name, service in self.services.items()}

    def _read(self) -> Counter[Result]:
        records = read_records(self.log.bootstrap_servers, "out")
        pairs = (((record.key() or b"").decode(), record.value() or b"") for record in records)
        return self._workload.decode_results(pairs, self.orders)


@contextmanager
def start_run(system: System, workload: Workload, first_burst: Sequence[Order]) -> Iterator[Run]:
    """Start the system on a new log, which has a first burst for it."""
    # Adopt the processes that outlive their service, so that their CPU time can be read.
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "cannot adopt orphaned processes")

    with start_log() as (log, folder), ExitStack() as cleanup:
        run = Run(system, workload, log, folder)
        if workload.reads_customers:
            run.send_customers(first_burst[0].time_ms - 1000)
        run.send(first_burst)
        run.flush()

        for service in run.services.values():
            cleanup.enter_context(service)
        yield run


def _stop_service(service: Product) -> float:
    children = descendants(service.pid)
    os.kill(service.pid, signal.SIGTERM)
    # An ended process keeps its times in /proc until it is reaped. They include those of the children that it reaped.
    ending = os.waitid(os.P_PID, service.pid, os.WEXITED | os.WNOWAIT)
    if ending is None or ending.si_status:
        sys.exit(f"{service.name} has not shut down cleanly:\n{service.tail()}")

    cpu_s = TreeMeter(service.pid).read().cpu_s
    for pid in children:
        with suppress(ChildProcessError):  # Its parent has reaped it.
            _, _, usage = os.wait4(pid, 0)
            cpu_s += usage.ru_utime + usage.ru_stime
    return cpu_s
