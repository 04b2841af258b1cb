"""The input of each job, and the results that a plain recomputation gives for it."""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

CUSTOMERS = 1000
WINDOW_MS = 60_000
LARGE_CENTS = 5000

Result = tuple[Any, ...]
"""The key of an output record, and then the values of its workload's `fields`."""


class Order(NamedTuple):
    customer: str
    id: int
    cents: int
    time_ms: int


def create_order(number: int, time_ms: int) -> Order:
    return Order(f"c-{number % CUSTOMERS}", number, number * 7919 % 9973, time_ms)


def create_repeating_order(number: int, time_ms: int) -> Order:
    return create_order(number - 5 if number % 10 == 9 else number, time_ms)


def create_first_order(number: int, time_ms: int) -> Order:
    return create_order(number, time_ms)._replace(customer=f"c-{number}")


def get_name(customer: str) -> str:
    return f"Customer {customer}"


def select_large(orders: Sequence[Order]) -> Iterator[Result]:
    return ((order.customer, order.id, order.cents) for order in orders if order.cents >= LARGE_CENTS)


def drop_repeats(orders: Sequence[Order]) -> Iterable[Result]:
    return {(order.customer, order.id, order.cents) for order in orders}


def add_up(orders: Sequence[Order]) -> Iterator[Result]:
    totals: Counter[str] = Counter()
    for order in orders:
        totals[order.customer] += order.cents
        yield order.customer, order.id, totals[order.customer]


def sum_closed_windows(orders: Sequence[Order]) -> Iterator[Result]:
    open_ms = find_window_start(orders[-1].time_ms)
    counts: Counter[tuple[str, int]] = Counter()
    totals: Counter[tuple[str, int]] = Counter()
    for order in orders:
        if order.time_ms < open_ms:
            window = order.customer, find_window_start(order.time_ms)
            counts[window] += 1
            totals[window] += order.cents
    return ((*window, counts[window], totals[window]) for window in counts)


def add_names(orders: Sequence[Order]) -> Iterator[Result]:
    return ((order.customer, order.id, order.cents, get_name(order.customer)) for order in orders)


def find_window_start(time_ms: int) -> int:
    return time_ms - time_ms % WINDOW_MS


@dataclass(frozen=True)
class Workload:
    name: str
    title: str
    fields: tuple[str, ...]
    recompute: Callable[[Sequence[Order]], Iterable[Result]]
    create_order: Callable[[int, int], Order] = create_order
    has_windows: bool = False
    reads_customers: bool = False

    def create_bursts(self, messages: int) -> tuple[list[Order], list[Order]]:
        """Return a small first burst, and one of that many messages. Their times are recent, and a millisecond apart.

        Each ends with an order of every customer in a new minute, which closes the windows before it.
        """
        first = 2 * CUSTOMERS if self.has_windows else CUSTOMERS
        last_minute_ms = find_window_start(time.time_ns() // 10**6 - CUSTOMERS)
        first_minute_ms = find_window_start(last_minute_ms - messages)

        def create_burst(numbers: range, minute_ms: int) -> list[Order]:
            return [self.create_order(number, minute_ms + CUSTOMERS - numbers.stop + number) for number in numbers]

        return create_burst(range(first), first_minute_ms), create_burst(range(first, first + messages), last_minute_ms)

    def decode_results(self, records: Iterable[tuple[str, bytes]], orders: Sequence[Order]) -> Counter[Result]:
        """Return the results in the keys and values of the output topic, which answers `orders`.

        Edgewater also sends open windows, and updates them. So a window counts once it is closed, with its last value.
        """
        rows: dict[object, Result] = {}
        for position, (key, value) in enumerate(records):
            message = json.loads(value)
            row = message.get("row", message)
            if row and self.has_windows and isinstance(row["ts"], str):
                row["ts"] = round(datetime.fromisoformat(row["ts"]).timestamp() * 1000)
            identity = json.dumps(message["key"]) if self.has_windows and "row" in message else position
            rows[identity] = (key, *(row[field] for field in self.fields)) if row else (key, None)

        if not self.has_windows:
            return Counter(rows.values())
        open_ms = find_window_start(orders[-1].time_ms)
        return Counter(row for row in rows.values() if row[1] not in (None, open_ms))


WORKLOADS = {
    workload.name: workload
    for workload in (
        Workload("filter", "a filter", ("id", "cents"), select_large),
        Workload("unique", "de-duplication", ("id", "cents"), drop_repeats, create_repeating_order),
        Workload("total", "a running total of 1,000 keys", ("id", "total"), add_up),
        Workload("new-keys", "a new key in each message", ("id", "total"), add_up, create_first_order),
        Workload("window", "a tumbling window", ("ts", "count", "total"), sum_closed_windows, has_windows=True),
        Workload("join", "a join", ("id", "cents", "name"), add_names, reads_customers=True),
    )
}
