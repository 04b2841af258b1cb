"""Compare the lake and the webhook of a `HostCluster` with what its devices have sent. This never asks `status`."""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable

from tests.support.services.host_cluster import HostCluster
from tests.support.services.numbered_devices import NumberedAgent
from tests.support.wait import DEADLINE_S, PATIENCE, until

RESUMPTION_S = 60 * PATIENCE
"""The promise of docs/operator/cluster.md."""
_NUMBERS = {
    "readings": "SELECT device, value::INT AS number FROM readings WHERE name = 'number'",
    "counted": "SELECT device, number::INT AS number FROM counted",
}
_POLL_S = 1.0


def read_numbers(cluster: HostCluster, table: str = "readings") -> dict[str, list[int]]:
    """Return the sorted numbers that a table has of each device."""
    numbers = defaultdict(list)
    for row in cluster.query(table, f"{_NUMBERS[table]} ORDER BY ALL"):
        numbers[row["device"]].append(row["number"])
    return numbers


def _read_totals(cluster: HostCluster) -> Counter[str]:
    rows = cluster.query("totals", "SELECT device, sum(n)::INT AS n FROM totals GROUP BY device")
    return Counter({row["device"]: row["n"] for row in rows})


def count_events(cluster: HostCluster, alarm: str, device: str, event: str) -> int:
    messages = cluster.list_alarm_events()
    return sum(
        (message["alarm"], message["device"], message["event"]) == (alarm, device, event) for message in messages
    )


def _expect_new_rows(cluster: HostCluster, names: Iterable[str]) -> dict[str, Callable[[], bool]]:
    """Return conditions that hold once each table has a number that each of the devices has not sent yet."""
    last_numbers = {name: len(cluster.devices[name].list_sent()) for name in names}
    accepted_counts = {name: len(cluster.devices[name].list_accepted()) for name in last_numbers}

    def has_new_numbers(table: str) -> bool:
        numbers = read_numbers(cluster, table)
        return all(max(numbers[name], default=0) > last for name, last in last_numbers.items())

    def has_new_totals() -> bool:
        totals = _read_totals(cluster)
        return all(totals[name] > count for name, count in accepted_counts.items() if _is_agent(cluster, name))

    return {
        "rows": lambda: has_new_numbers("readings"),
        "step": lambda: has_new_numbers("counted"),
        "SQL table": has_new_totals,
    }


def _is_agent(cluster: HostCluster, name: str) -> bool:
    return isinstance(cluster.devices[name], NumberedAgent)


def _time_conditions(cluster: HostCluster, conditions: dict[str, Callable[[], bool]]) -> dict[str, int]:
    """Wait for all conditions, and return the seconds after which each was first seen to hold."""
    started_s = time.monotonic()
    times_s: dict[str, int] = {}

    def have_all_held() -> bool:
        for name, condition in conditions.items():
            if name not in times_s and condition():
                times_s[name] = round(time.monotonic() - started_s)
        return len(times_s) == len(conditions)

    try:
        until(have_all_held, 2 * DEADLINE_S, ", ".join(conditions), _POLL_S)
    finally:
        cluster.note(", ".join(f"{name}: {times_s.get(name, 'never')} s" for name in conditions))
    return times_s


def wait_for_new_rows(cluster: HostCluster, *names: str) -> None:
    """Wait until new rows of these devices, or of all, have reached the lake and the job's tables."""
    _time_conditions(cluster, _expect_new_rows(cluster, names or cluster.devices))


def check_resumption(cluster: HostCluster, agent: NumberedAgent, *others: str) -> dict[str, int]:
    """Call this right after a fault. Return the seconds until new rows, results and the agent's next alarm arrived."""
    raised = count_events(cluster, "too hot", agent.name, "raised")
    ended = count_events(cluster, "too hot", agent.name, "ended")
    is_hot = raised == ended
    agent.set_hot(is_hot)
    event, count = ("raised", raised) if is_hot else ("ended", ended)

    conditions = _expect_new_rows(cluster, (agent.name, *others))
    conditions["alarm"] = lambda: count_events(cluster, "too hot", agent.name, event) > count
    times_s = _time_conditions(cluster, conditions)
    assert count_events(cluster, "too hot", agent.name, event) == count + 1
    return times_s


def check_each_row_once(cluster: HostCluster) -> None:
    """Pause the devices, and check that each table has every accepted number once, and none that was not sent."""
    for device in cluster.devices.values():
        device.set_paused(True)
    differences: list[str] = []

    def is_exact() -> bool:
        differences[:] = _list_differences(cluster)
        return not differences

    try:
        until(is_exact, 2 * DEADLINE_S, "each accepted number once in each table", _POLL_S)
    finally:
        counts = {name: len(device.list_accepted()) for name, device in cluster.devices.items()}
        cluster.note(f"accepted numbers: {counts}; differences: {differences}")
    for table in ("skipped", "dead_letters"):
        rows = cluster.query(table, f"FROM {table}")
        if cluster.erased:  # A mapping reports a waiting batch that had only rows of an erased device.
            rows = [row for row in rows if not (row["reason"] == "dropped" and row["device"].startswith("mapping."))]
        assert not rows, (table, rows)
    for device in cluster.devices.values():
        device.set_paused(False)


def _list_differences(cluster: HostCluster) -> Iterable[str]:
    stored, counted, totals = read_numbers(cluster), read_numbers(cluster, "counted"), _read_totals(cluster)
    positions = defaultdict(list)
    for row in cluster.query("counted", "SELECT device, position FROM counted ORDER BY ALL"):
        positions[row["device"]].append(row["position"])

    yield from (
        f"{name}: erased, but stored" for name in cluster.erased if stored[name] or counted[name] or totals[name]
    )
    for name, device in cluster.devices.items():
        numbers = stored[name]
        wrong_numbers = {
            "missing": device.list_accepted().difference(numbers),
            "never sent": set(numbers) - device.list_sent(),
            "doubled": Counter(numbers) - Counter(set(numbers)),
            "not counted": Counter(numbers) - Counter(counted[name]),
            "counted too often": Counter(counted[name]) - Counter(numbers),
        }
        yield from (f"{name}: {kind}: {sorted(wrong)}" for kind, wrong in wrong_numbers.items() if wrong)
        if positions[name] != list(range(1, len(numbers) + 1)):
            yield f"{name}: the step's state has not counted from 1 to {len(numbers)}"
        if totals[name] != len(numbers):
            yield f"{name}: the SQL table has {totals[name]} instead of {len(numbers)}"
