"""What authors of functions use: the decorator, `readings`, and what a function may return."""

from __future__ import annotations

import subprocess
import sys
from array import array
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import edge_agent
from edge_agent.functions.api import declaration_of, every, readings
from edge_agent.functions.ipc_messages import Batch
from edge_agent.functions.loader import load_builtin, load_file
from edge_agent.functions.readings_collector import BULK_ROWS_MAX, ReadingsCollector
from edgewater.errors import RejectError
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import rows_of_body
from edgewater.protocol.columns import Column
from lake.stores.paths import check_table_name
from tests.kit.wait import DEADLINE_S

TS = 1_700_000_000_000_000
Row = tuple[int, str, float]


def columns(batch: Batch) -> dict[str, Column]:
    """The columns of a batch."""
    message = wire.encode_batch(batch.body, device="d", epoch=1, seq=1, rows=batch.rows, stream=batch.stream)
    return {column.name: column for column in wire.decode_columns(*wire.decode_header(message))}


def rows(batch: Batch) -> list[Row]:
    """The rows of a batch, as a reader of the tables would see them."""
    found = columns(batch)
    codes = found["name"].buffers[0]
    formats = {1: "B", 2: "h", 4: "i"}
    names = memoryview(codes).cast(formats[found["name"].width])
    ts = memoryview(found["ts"].buffers[0]).cast("q")
    values = memoryview(found["value"].buffers[0]).cast("d")
    return [(ts[i], found["name"].names[names[i]], values[i]) for i in range(batch.rows)]


def collected(*results: Any, batch_rows: int = 1000) -> list[list[Row]]:
    """The batches made of some calls' results, the unfinished one last."""
    collector = ReadingsCollector(batch_rows, "tank")
    batches = [rows(batch) for result in results for batch in collector.add(result, TS)]
    return batches + [rows(batch) for batch in collector.flush()]


class TestEvery:
    def test_it_declares_and_leaves_the_function_alone(self) -> None:
        """A decorated function is still the function, so that it can be called and tested as any other."""

        @every(0.5, stream="alarms")
        def siren() -> dict[str, int]:
            return {"on": 1}

        found = declaration_of(siren)
        assert found is not None
        assert (found.interval_s, found.stream) == (0.5, "alarms")
        assert siren() == {"on": 1}

    @pytest.mark.parametrize("seconds", [0, -1, 0.0001, 1e9, float("nan"), "1", True, None])
    def test_an_interval_outside_its_bounds(self, seconds: Any) -> None:
        """A wrong interval is an error where the file is loaded, and quotes it."""
        with pytest.raises(RejectError, match="every"):
            every(seconds)

    def test_a_stream_that_no_table_can_have(self) -> None:
        """The stream's name is checked with the decorator."""
        with pytest.raises(RejectError, match="stream name"):
            every(1, stream="my stream")

    @pytest.mark.parametrize("stream", ["readings_1m", "readings_text", "Skipped", "dead_letters", "clock_corrections"])
    def test_a_stream_that_is_a_table_of_edgewaters_own(self, stream: str) -> None:
        """Its rows could never land."""
        with pytest.raises(RejectError, match=f"is taken: .* use another, as my_{stream.lower()}"):
            every(1, stream=stream)

    @pytest.mark.parametrize("stream", ["hours_partials", "_own", "a" * 64])
    def test_a_stream_whose_name_no_table_has(self, stream: str) -> None:
        """The lake refuses such a table."""
        with pytest.raises(RejectError, match="cannot be a table"):
            every(1, stream=stream)
        with pytest.raises(RejectError, match="is not allowed"):
            check_table_name(stream)


class TestReturned:
    def test_a_mapping(self) -> None:
        """A mapping gives one row each, stamped with the time of the call."""
        assert collected({"a": 1, "b": 2.5}) == [[(TS, "a", 1.0), (TS, "b", 2.5)]]

    def test_rows_with_and_without_time(self) -> None:
        """Pairs take the time of the call, triples their own."""
        assert collected([("a", 1), (TS - 5, "a", 2)]) == [[(TS, "a", 1.0), (TS - 5, "a", 2.0)]]

    def test_a_generator(self) -> None:
        """Any iterable of rows will do."""
        assert collected((name, 1) for name in "ab") == [[(TS, "a", 1.0), (TS, "b", 1.0)]]

    @pytest.mark.parametrize("nothing", [None, {}, []])
    def test_nothing(self, nothing: Any) -> None:
        """A function that has nothing to say makes no batch."""
        assert collected(nothing) == []

    def test_rows_of_several_calls_become_one_batch(self) -> None:
        """Rows are gathered up to batch_rows, over calls, and cut exactly there."""
        batches = collected(*({"a": i, "b": i} for i in range(5)), batch_rows=4)
        assert [len(batch) for batch in batches] == [4, 4, 2]

    def test_values_keep_their_meaning(self) -> None:
        """Floats as they are (infinite ones too), booleans as 1 and 0, exact integers."""
        ((a, c, d),) = collected({"a": float("inf"), "c": True, "d": 1 << 60})
        assert (a[2], c[2], d[2]) == (float("inf"), 1.0, float(1 << 60))

    def test_one_ordinary_answer_of_a_sensor(self) -> None:
        """Switches are numbers, and what has no value now has no row."""
        answer = {"temperature": 71.5, "state": "on", "door": True, "humidity": None, "pressure": float("nan")}
        assert collected(answer) == [[(TS, "temperature", 71.5), (TS, "state", 1.0), (TS, "door", 1.0)]]

    def test_texts_go_to_a_stream_of_their_own(self) -> None:
        """With the time that their row was given; so do the digits of an integer that float64 cannot hold."""
        collector = ReadingsCollector(1000, "tank")
        early = datetime(1971, 1, 1, tzinfo=UTC)
        given = [("mode", "idle"), (early, "serial", (1 << 53) + 1), ("level", 2)]
        assert list(collector.add(given, TS)) == []
        assert collector.rows == 4
        numbers, texts = collector.flush()
        early_us = 365 * 86_400_000_000
        assert rows(numbers) == [(early_us, "serial", float(1 << 53)), (TS, "level", 2.0)]
        assert (texts.stream, rows_of_body(texts.body, texts.rows)) == (
            "readings_text",
            [
                {"ts": TS, "name": "mode", "value": "idle"},
                {"ts": early_us, "name": "serial", "value": "9007199254740993"},
            ],
        )
        assert not collector.notes.take()

    @pytest.mark.parametrize(
        "bad", [("bad", [1]), ("bad", 1j), ("bad", b"on"), ("", 1), (3, 1), ("\ud800", 1), ("now", "bad", 1)]
    )
    def test_a_value_that_cannot_be_taken_costs_itself(self, bad: Any) -> None:
        """It is told once, with its reason, and counted; the others of the call are there."""
        collector = ReadingsCollector(1000, "tank")
        for _ in range(3):
            list(collector.add([("before", 1), bad, ("after", 2)], TS))
        (batch,) = collector.flush()
        assert rows(batch) == [(TS, "before", 1.0), (TS, "after", 2.0)] * 3
        (told,) = collector.notes.take()
        assert told.endswith("it is left out")
        assert collector.notes.left_out == 3

    @pytest.mark.parametrize(
        ("ts", "unit"),
        [(TS // 10**6, "seconds"), (TS / 1e6, "seconds"), (TS // 1000, "milliseconds"), (TS * 1000, "nanoseconds")],
    )
    def test_a_time_in_another_unit(self, ts: float, unit: str) -> None:
        """Its magnitude tells which, and the author is told once; in columns too."""
        collector = ReadingsCollector(1000, "tank")
        list(collector.add([(ts, "a", 1), (ts, "b", 1)], TS))
        found = list(collector.flush())
        if isinstance(ts, int):
            bulk = readings(ts=array("q", [ts]), names=["a"], codes=array("B", [0]), values=array("d", [1]))
            found += collector.add(bulk, TS)
        assert {row[0] for batch in found for row in rows(batch)} == {TS}
        (told,) = collector.notes.take()
        assert f"timestamps are interpreted as {unit} since 1970" in told
        assert "2023-11-14 22:13:20 UTC" in told

    @pytest.mark.parametrize("per_s", [1, 1000, 10**6, 10**9])
    def test_a_time_from_a_clock_that_begins_in_1970(self, per_s: int) -> None:
        """Where magnitudes tell nothing the unit is that which fits the device's clock."""
        collector = ReadingsCollector(1000, "tank")
        list(collector.add([(90 * per_s, "a", 1)], 90_500_000))
        (batch,) = collector.flush()
        assert rows(batch) == [(90_000_000, "a", 1.0)]

    @pytest.mark.parametrize("wrong", [b"on", object(), [1], [("a",)], [("a", 1, 2, 3)], [{"a": 1}]])
    def test_other_shapes_are_errors(self, wrong: Any) -> None:
        """What is no row is refused before anything is gathered."""
        collector = ReadingsCollector(1000, "tank")
        with pytest.raises(RejectError):
            list(collector.add(wrong, TS))
        assert collector.rows == 0

    def test_names_bound_a_batch_too(self) -> None:
        """A batch is cut when its names become large, although it has few rows."""
        batches = collected({f"{i}{'x' * 50_000}": i for i in range(10)})
        assert len(batches) > 2
        assert sum(len(batch) for batch in batches) == 10

    @pytest.mark.parametrize(("names", "width"), [(3, 1), (300, 2)])
    def test_codes_are_as_narrow_as_they_can(self, names: int, width: int) -> None:
        """A byte a row up to 256 names."""
        collector = ReadingsCollector(1000, "tank")
        list(collector.add({f"n{i}": i for i in range(names)}, TS))
        (batch,) = collector.flush()
        assert columns(batch)["name"].width == width


class TestReadings:
    def test_columns_go_through_as_they_are(self) -> None:
        """Arrays become a batch of their own, after the single rows that came before."""
        bulk = readings(
            ts=array("q", [TS + 1, TS + 2]), names=["a", "b"], codes=array("B", [1, 0]), values=array("d", [5, 6])
        )
        assert collected({"single": 1}, bulk) == [[(TS, "single", 1.0)], [(TS + 1, "b", 5.0), (TS + 2, "a", 6.0)]]

    def test_many_rows_become_several_batches(self) -> None:
        """More rows than a batch may have are cut, in order."""
        count = 2 * BULK_ROWS_MAX + 1
        bulk = readings(
            ts=array("q", range(TS, TS + count)),
            names=["a"],
            codes=array("B", bytes(count)),
            values=array("d", bytes(8 * count)),
        )
        batches = collected(bulk)
        assert [len(batch) for batch in batches] == [BULK_ROWS_MAX, BULK_ROWS_MAX, 1]
        assert [row[0] for batch in batches for row in batch] == list(range(TS, TS + count))

    @pytest.mark.parametrize(
        "change",
        [
            {"ts": array("d", [1.0])},
            {"ts": [1]},
            {"codes": array("B", [1])},
            {"codes": array("h", [-1])},
            {"values": array("d", [])},
            {"names": [1]},
            {"names": [""]},
        ],
    )
    def test_wrong_columns(self, change: dict[str, Any]) -> None:
        """Other types, unequal lengths, codes without a name: refused when the batch is made, in the author's code."""
        good = {"ts": array("q", [1]), "names": ["a"], "codes": array("B", [0]), "values": array("d", [1.0])}
        readings(**good)  # type: ignore[arg-type]
        with pytest.raises(RejectError):
            readings(**{**good, **change})  # type: ignore[arg-type]


class TestLoader:
    def load(self, tmp_path: Path, text: str, name: str = "tank_functions.py") -> Any:
        path = tmp_path / name
        path.write_text(text)
        return load_file(path)

    def test_functions_in_order_with_the_files_version(self, tmp_path: Path) -> None:
        """Decorated functions of the file, by name; the version is the digest of the file's bytes."""
        text = "from edge_agent import every\n@every(1)\ndef b(): pass\n@every(2)\ndef a(): pass\ndef c(): pass\n"
        program = self.load(tmp_path, text)
        assert list(program.functions) == ["b", "a"]
        assert program.version.hex() != self.load(tmp_path, text + "#\n").version.hex()
        assert program.version == self.load(tmp_path, text).version
        assert len(program.version) == 8

    def test_a_file_may_import_its_neighbours(self, tmp_path: Path) -> None:
        """As for a script, the file's own folder is on the import path; what it imports is not declared twice."""
        (tmp_path / "neighbour_of_tank.py").write_text(
            "from edge_agent import every\nLEVEL = 3\n@every(1)\ndef other(): pass\n"
        )
        program = self.load(
            tmp_path,
            "from edge_agent import every\nfrom neighbour_of_tank import LEVEL, other\n"
            "@every(1)\ndef tank(): return {'level': LEVEL}\n",
        )
        assert list(program.functions) == ["tank"]
        assert program.functions["tank"].call() == {"level": 3}

    def test_main_is_not_run(self, tmp_path: Path) -> None:
        """A file that is a script as well does not run its main part."""
        text = "from edge_agent import every\n@every(1)\ndef f(): pass\nif __name__ == '__main__': raise SystemExit\n"
        assert list(self.load(tmp_path, text).functions) == ["f"]

    def test_a_file_that_declares_nothing(self, tmp_path: Path) -> None:
        """The error says what to write."""
        with pytest.raises(RejectError, match="@every"):
            self.load(tmp_path, "def f(): pass\n")

    def test_an_unknown_name(self, tmp_path: Path) -> None:
        """A function that was removed from its file says which there are."""
        program = self.load(tmp_path, "from edge_agent import every\n@every(1)\ndef f(): pass\n")
        assert program.function("")[0] == "f"
        with pytest.raises(RejectError, match="declares f"):
            program.function("g")

    def test_the_built_in_function(self) -> None:
        """`host` comes with the package and has a version too."""
        program = load_builtin("host")
        assert list(program.functions) == ["host"]
        assert len(program.version) == 8


class TestPublic:
    def test_exported_names(self) -> None:
        """What authors may import is sorted and complete."""
        assert edge_agent.__all__ == [
            "FunctionKit",
            "Message",
            "Readings",
            "every",
            "on_stream",
            "on_topic",
            "readings",
        ]
        assert edge_agent.every is every
        with pytest.raises(AttributeError, match="nothing_like_it"):
            _ = edge_agent.nothing_like_it

    def test_a_functions_process_is_light(self) -> None:
        """The process of a function loads neither SQLite nor MQTT nor TLS; the package alone loads no other."""
        code = (
            "import sys, edge_agent; before = set(sys.modules); assert 'msgspec' not in before, before;"
            "import edge_agent.functions.child_main;"
            "heavy = {'sqlite3', 'paho', 'ssl', 'asyncio', 'http', 'email', 'pyarrow'} & set(sys.modules);"
            "assert not heavy, heavy"
        )
        subprocess.run(
            [sys.executable, "-c", code], check=True, timeout=DEADLINE_S, cwd=Path(edge_agent.__file__).parents[1]
        )
