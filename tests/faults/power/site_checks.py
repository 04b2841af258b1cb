"""Compare a running site's readings, its job's tables and its receiver's file with the ledgers."""

import json
from collections import Counter, defaultdict
from collections.abc import Callable

import lake
from tests.faults.power.site_ledger import count_full_blocks, group_message_ids, replay_alarms
from tests.faults.power.site_workload import OVEN, Site
from tests.support.wait import DEADLINE_S, until


def check_site(site: Site, sent_before_boot: dict[str, int]) -> None:
    """Wait until new rows of each device have passed through the site, and judge everything up to them."""
    with lake.open(site.up.directory) as data_lake:
        _wait_for_none("devices without new rows", lambda: _list_silent_devices(data_lake, sent_before_boot))
        _check_readings(site, data_lake)

        stored = {device: ledger.seen for device, ledger in site.read_ledgers().items()}
        _wait_for_none("wrong rows of the step", lambda: _compare_copies(data_lake, stored))
        _wait_for_none("wrong rows of the stored table", lambda: _compare_blocks(data_lake, stored))
    _wait_for_none("wrong events in the receiver's file", lambda: _compare_alarms(site, stored[OVEN]))


def _wait_for_none(what: str, list_differences: Callable[[], list[str]]) -> None:
    try:
        until(lambda: not list_differences(), 2 * DEADLINE_S, f"an end of the {what}", poll_s=0.1)
    except AssertionError as error:
        error.add_note("\n".join(list_differences()))
        raise


def _query(data_lake: lake.Lake, columns: str, table: str) -> list[dict]:
    if table not in data_lake.snapshot().tables:
        return []
    return data_lake.query(f"SELECT {columns} FROM {table}").dicts()


def _read_numbers(data_lake: lake.Lake, table: str) -> dict[str, list[int]]:
    numbers = defaultdict(list)
    for row in _query(data_lake, "device, value", table):
        numbers[row["device"]].append(abs(int(row["value"])))
    return numbers


def _list_silent_devices(data_lake: lake.Lake, sent_before_boot: dict[str, int]) -> list[str]:
    numbers = _read_numbers(data_lake, "readings")
    # A sensor may spend one more number on its dead connection.
    return [device for device, last in sent_before_boot.items() if max(numbers[device], default=0) <= last + 1]


def _check_readings(site: Site, data_lake: lake.Lake) -> None:
    numbers = _read_numbers(data_lake, "readings")
    violations = []
    for device, ledger in site.read_ledgers().items():
        for kind, wrong in ledger.find_violations(numbers[device]).items():
            violations.append(f"{len(wrong)} of {ledger.last_sent} rows of {device} were {kind}: {wrong}")
        ledger.seen.update(numbers[device])

    assert not violations, "\n".join(violations)
    for table in ("skipped", "dead_letters"):
        rows = _query(data_lake, "*", table)
        assert not rows, f"{table} has {rows}"


def _compare_copies(data_lake: lake.Lake, stored: dict[str, set[int]]) -> list[str]:
    copies = _read_numbers(data_lake, "copies")
    differences = []
    for device, numbers in stored.items():
        newest = max(numbers)
        actual = Counter(number for number in copies[device] if number <= newest)
        differences += _describe_difference(device, Counter(numbers), actual)
    return differences


def _compare_blocks(data_lake: lake.Lake, stored: dict[str, set[int]]) -> list[str]:
    rows = _query(data_lake, "device, block, n", "blocks")
    differences = []
    for device, numbers in stored.items():
        expected = count_full_blocks(numbers)
        newest = max(expected, default=-1)
        actual: Counter[int] = Counter()
        for row in rows:
            if row["device"] == device and row["block"] <= newest:
                actual[row["block"]] += row["n"]
        differences += _describe_difference(device, expected, actual)
    return differences


def _compare_alarms(site: Site, numbers: set[int]) -> list[str]:
    file = site.disk.path / "alarms.jsonl"
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    if not lines:
        return ["the file has no event"]

    ids_by_event = group_message_ids([json.loads(line) for line in lines])
    site.first_alarm = site.first_alarm or min(number for _, number in ids_by_event)
    expected = replay_alarms({number for number in numbers if number >= site.first_alarm})
    newest = max((number for _, number in expected), default=0)

    actual: Counter[tuple[str, int]] = Counter()
    for (event, number), ids in ids_by_event.items():
        if number < newest or (event, number) in expected:
            actual[event, number] = len(ids)

    # If an alarm is over before its start is sent, a receiver gets only its end.
    for event, number in expected:
        if event == "raised" and ("ended", number) in ids_by_event:
            actual.setdefault((event, number), 1)
    return _describe_difference(OVEN, Counter(expected), actual)


def _describe_difference(device: str, expected: Counter, actual: Counter) -> list[str]:
    if actual == expected:
        return []
    return [f"{device} lacks {sorted(expected - actual)}, and has too many of {sorted(actual - expected)}"]
