"""Test a rolling change of a function's schema, with real processes from the agent to the lake.

Some devices send new columns and wider types while others still run the old version. Values of other types are kept
in sibling columns, and the worker warns of them.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

import lake
from lake.stores.paths import table_folder
from tests.support.data.plain_readers import READERS, count_rows
from tests.support.processes import Product, edgewater
from tests.support.services.servers import Services, embedded_services
from tests.support.wait import DEADLINE_S, until

OLD_ROWS, NEW_ROWS = 40, 10

FUNCTION = """
from edgewater import every

numbers = iter(range({rows}))

@every(0.1, stream="motors")
def motors():
    n = next(numbers, None)
    return None if n is None else {row}
"""
OLD = '{"n": n, "load": n, "state": "on"}'
NEW = '{"n": 1000 + n, "load": n + 0.5, "state": "on", "hot": n % 2 == 0}'

WRONG = (
    {"load": "high"},
    {"Load": 1.5},
    {"load": 2**60 + 1},
    {"load": True},
)
BAD = (
    """
from edgewater import every

values = iter(range(5))

@every(0.1)
def counts():
    return next(values, None)
"""
    f"""
rows = iter({[*WRONG, {"load": 7, "state": "last"}]})

@every(0.1, stream="motors")
def wrong():
    return next(rows, None)
"""
)


class Plant:
    """A bridge, a worker, a lake, and agents by device."""

    def __init__(self, services: Services, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.lake = directory / "lake"
        self._services = services
        self._stack = stack
        self._run_dir = directory / "run"
        log = ("--bootstrap-servers", services.bootstrap_servers, "--run-dir", self._run_dir)
        self._start("bridge", edgewater("bridge", "run", "--mqtt", services.mqtt_url, *log))
        self._start("worker", edgewater("worker", "run", "--lake", self.lake, "--commit-interval-s", "0.1", *log))

    def _start(self, name: str, command: Any) -> Product:
        product = self._stack.enter_context(Product(self._run_dir, name, command))
        product.ready()
        return product

    def agent(self, device: str, text: str) -> Product:
        """Write `text` to the device's function file, replacing any earlier version, and start an agent."""
        file = self.directory / device / "motors.py"
        file.parent.mkdir(exist_ok=True)
        file.write_text(text)
        return self._start(
            f"agent-{device}",
            edgewater(
                "agent", "run", file, "--device", device, "--mqtt", self._services.mqtt_url,
                "--dir", file.parent / "spool", "--run-dir", self._run_dir, "--drain-timeout-s", str(DEADLINE_S),
            ),
        )  # fmt: skip

    def query(self, sql: str) -> list[dict[str, Any]]:
        """Run `sql` on the latest snapshot and return the rows."""
        with lake.open(self.lake) as here:
            rows: list[dict[str, Any]] = here.query(sql).arrow().to_pylist()
            return rows

    def read_statuses(self) -> str:
        return "".join(path.read_text() for path in self._run_dir.rglob("worker*.json"))

    def until_rows(self, table: str, count: int) -> None:
        """Wait until `table` has at least `count` rows."""

        def there() -> bool:
            with lake.open(self.lake) as here:
                found = here.snapshot()
                return table in found.tables and found.rows(table) >= count

        until(there, what=f"{count} rows of {table}", poll_s=0.1)


@contextmanager
def _plant(directory: Path) -> Iterator[Plant]:
    with embedded_services(directory) as services, ExitStack() as stack:
        yield Plant(services, directory, stack)


def test_old_and_new_function_versions_share_a_table_and_other_types_go_to_siblings(tmp_path: Path) -> None:
    old, new = FUNCTION.format(rows=OLD_ROWS, row=OLD), FUNCTION.format(rows=NEW_ROWS, row=NEW)
    with _plant(tmp_path) as plant:
        plant.agent("stays", old)
        with plant.agent("changes", FUNCTION.format(rows=5, row=OLD)):
            plant.until_rows("motors", 10)
            early = "SELECT n FROM motors WHERE device = 'changes'"
            until(lambda: len(plant.query(early)) == 5, what="all rows of the old version", poll_s=0.1)
            assert {row["t"] for row in plant.query("SELECT typeof(load) AS t FROM motors")} == {"BIGINT"}
        plant.agent("changes", new)
        plant.until_rows("motors", OLD_ROWS + 5 + NEW_ROWS)
        assert {row["t"] for row in plant.query("SELECT typeof(load) AS t FROM motors")} == {"DOUBLE"}
        plant.agent("bad", BAD)
        plant.until_rows("readings", 5)
        plant.until_rows("motors", OLD_ROWS + 5 + NEW_ROWS + len(WRONG) + 1)
        own = "SELECT device, n, load, state, hot FROM motors"
        found = plant.query(own)
        odd = plant.query("SELECT load__text, load__integer, load__bool FROM motors WHERE load IS NULL ORDER BY ts")
        assert plant.query("FROM dead_letters") == []
        until(lambda: "motors.load__text" in plant.read_statuses(), what="the worker's warning", poll_s=0.1)
        plain = {name: read(plant.lake / table_folder("motors"), None) for name, read in READERS.items()}
    sent = [("stays", n, float(n), "on", None) for n in range(OLD_ROWS)]
    sent += [("changes", n, float(n), "on", None) for n in range(5)]
    sent += [("changes", 1000 + n, n + 0.5, "on", n % 2 == 0) for n in range(NEW_ROWS)]
    sent += [("bad", None, 7.0, "last", None), ("bad", None, 1.5, None, None), *[("bad", None, None, None, None)] * 3]
    assert sorted(map(repr, (tuple(row.values()) for row in found))) == sorted(map(repr, sent))
    assert [tuple(row.values()) for row in odd] == [("high", None, None), (None, 2**60 + 1, None), (None, None, True)]
    columns = ("device", "n", "load", "state", "hot")
    for name, rows in plain.items():
        assert count_rows({key: row[key] for key in columns} for row in rows) == count_rows(found), name


@pytest.mark.extended
def test_arrays_of_both_widths_share_a_column_and_an_array_for_a_scalar_column_goes_to_a_sibling(
    tmp_path: Path,
) -> None:
    rows_by_device = {
        "narrow": '{"wave": array("f", [0.5, 2]), "photo": bytes([255, 0])}',
        "wide": '{"wave": [0.1]}',
        "narrow-again": '{"wave": array("f", [4])}',
    }

    def send_one_row(device: str, row: str) -> Product:
        return plant.agent(device, "from array import array\n" + FUNCTION.format(rows=1, row=row))

    with _plant(tmp_path) as plant:
        with send_one_row("before", '{"load": 1.5, "wave": None}'):
            plant.until_rows("motors", 1)
        with send_one_row("changed", '{"load": [1.5, 2.5]}'):
            plant.until_rows("motors", 2)
        for count, (device, row) in enumerate(rows_by_device.items(), 3):
            with send_one_row(device, row):
                plant.until_rows("motors", count)
        found = plant.query("SELECT device, load, wave, photo FROM motors ORDER BY device")
        odd = plant.query("SELECT device, load__array FROM motors WHERE load__array IS NOT NULL")
    assert [tuple(row.values()) for row in found] == [
        ("before", 1.5, None, None),
        ("changed", None, None, None),
        ("narrow", None, [0.5, 2.0], b"\xff\0"),
        ("narrow-again", None, [4.0], None),
        ("wide", None, [0.1], None),
    ]
    assert odd == [{"device": "changed", "load__array": [1.5, 2.5]}]
