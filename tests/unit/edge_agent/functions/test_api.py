"""The `every` decorator, `readings()`, the return values of functions, and the loader."""

import subprocess
import sys
from array import array
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from edge_agent.functions.api import every, get_declaration, readings
from edge_agent.functions.ipc_messages import FunctionBatch
from edge_agent.functions.loader import load_builtin, load_file
from edge_agent.functions.rows.readings_collector import BULK_ROWS_MAX, ReadingsCollector
from edgewater.errors import RejectError
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.columns import Column
from lake.stores.paths import check_table_name
from tests.support.processes import ROOT
from tests.support.wait import DEADLINE_S

TS = 1_700_000_000_000_000
Row = tuple[int, str, float]


def columns(batch: FunctionBatch) -> dict[str, Column]:
    """Decode the columns of a batch."""
    message = wire.encode_batch(batch.body, device="d", epoch=1, seq=1, rows=batch.rows, stream=batch.stream)
    return {column.name: column for column in wire.decode_columns(*wire.decode_header(message))}


def rows(batch: FunctionBatch) -> list[Row]:
    """Decode the rows of a batch as a table would show them."""
    found = columns(batch)
    codes = found["name"].buffers[0]
    formats = {1: "B", 2: "h", 4: "i"}
    names = memoryview(codes).cast(formats[found["name"].width])
    ts = memoryview(found["ts"].buffers[0]).cast("q")
    values = memoryview(found["value"].buffers[0]).cast("d")
    return [(ts[i], found["name"].names[names[i]], values[i]) for i in range(batch.rows)]


def collected(*results: Any, batch_rows: int = 1000) -> list[list[Row]]:
    """Return the batches that the results of some calls produce, including the final flush."""
    collector = ReadingsCollector(batch_rows, "tank")
    batches = [rows(batch) for result in results for batch in collector.add(result, TS)]
    return batches + [rows(batch) for batch in collector.flush()]


class TestEvery:
    def test_every_attaches_a_declaration_and_leaves_the_function_callable(self) -> None:

        @every(0.5, stream="alarms")
        def siren() -> dict[str, int]:
            return {"on": 1}

        found = get_declaration(siren)
        assert found is not None
        assert (found.interval_s, found.stream) == (0.5, "alarms")
        assert siren() == {"on": 1}

    @pytest.mark.parametrize("seconds", [0, -1, 0.0001, 1e9, float("nan"), "1", True, None])
    def test_every_rejects_an_invalid_interval(self, seconds: Any) -> None:
        with pytest.raises(RejectError, match="every"):
            every(seconds)

    def test_every_rejects_an_invalid_stream_name(self) -> None:
        with pytest.raises(RejectError, match="stream name"):
            every(1, stream="my stream")

    @pytest.mark.parametrize("stream", ["readings_1m", "readings_text", "Skipped", "dead_letters", "clock_corrections"])
    def test_every_rejects_the_name_of_a_built_in_table(self, stream: str) -> None:
        with pytest.raises(RejectError, match=f"is taken: .* use another, as my_{stream.lower()}"):
            every(1, stream=stream)

    @pytest.mark.parametrize("stream", ["hours_partials", "_own", "a" * 64])
    def test_every_rejects_a_stream_name_that_the_lake_cannot_store(self, stream: str) -> None:
        with pytest.raises(RejectError, match="cannot be a table"):
            every(1, stream=stream)
        with pytest.raises(RejectError, match="is not allowed"):
            check_table_name(stream)


class TestReturned:
    def test_mapping_gives_one_reading_per_item_at_the_call_time(self) -> None:
        assert collected({"a": 1, "b": 2.5}) == [[(TS, "a", 1.0), (TS, "b", 2.5)]]

    def test_pairs_get_the_call_time_and_triples_keep_their_own(self) -> None:
        assert collected([("a", 1), (TS - 5, "a", 2)]) == [[(TS, "a", 1.0), (TS - 5, "a", 2.0)]]

    def test_generator_of_pairs_is_accepted(self) -> None:
        assert collected((name, 1) for name in "ab") == [[(TS, "a", 1.0), (TS, "b", 1.0)]]

    @pytest.mark.parametrize("nothing", [None, {}, []])
    def test_empty_result_produces_no_batch(self, nothing: Any) -> None:
        assert collected(nothing) == []

    def test_rows_accumulate_across_calls_and_split_at_batch_rows(self) -> None:
        batches = collected(*({"a": i, "b": i} for i in range(5)), batch_rows=4)
        assert [len(batch) for batch in batches] == [4, 4, 2]

    def test_booleans_and_large_integers_convert_exactly(self) -> None:
        ((c, d),) = collected({"c": True, "d": 1 << 60})
        assert (c[2], d[2]) == (1.0, float(1 << 60))

    def test_switch_states_become_numbers_and_missing_values_are_skipped(self) -> None:
        answer = {"temperature": 71.5, "state": "on", "door": True, "humidity": None, "pressure": float("nan")}
        assert collected(answer) == [[(TS, "temperature", 71.5), (TS, "state", 1.0), (TS, "door", 1.0)]]

    def test_strings_and_inexact_integers_go_to_readings_text(self) -> None:
        collector = ReadingsCollector(1000, "tank")
        early = datetime(1971, 1, 1, tzinfo=UTC)
        given = [("mode", "idle"), (early, "serial", (1 << 53) + 1), ("level", 2)]
        assert list(collector.add(given, TS)) == []
        assert collector.rows == 4
        numbers, texts = collector.flush()
        early_us = 365 * 86_400_000_000
        assert rows(numbers) == [(early_us, "serial", float(1 << 53)), (TS, "level", 2.0)]
        assert (texts.stream, decode_rows(texts.body, texts.rows)) == (
            "readings_text",
            [
                {"ts": TS, "name": "mode", "value": "idle"},
                {"ts": early_us, "name": "serial", "value": "9007199254740993"},
            ],
        )
        assert not collector.notes.pop_pending()

    @pytest.mark.parametrize(
        "bad", [("bad", [1]), ("bad", 1j), ("bad", b"on"), ("", 1), (3, 1), ("\ud800", 1), ("now", "bad", 1)]
    )
    def test_invalid_value_is_dropped_counted_and_warned_about_once(self, bad: Any) -> None:
        collector = ReadingsCollector(1000, "tank")
        for _ in range(3):
            list(collector.add([("before", 1), bad, ("after", 2)], TS))
        (batch,) = collector.flush()
        assert rows(batch) == [(TS, "before", 1.0), (TS, "after", 2.0)] * 3
        (told,) = collector.notes.pop_pending()
        assert told.endswith("it is left out")
        assert collector.notes.dropped_count == 3

    @pytest.mark.parametrize(
        ("ts", "unit"),
        [(TS // 10**6, "seconds"), (TS / 1e6, "seconds"), (TS // 1000, "milliseconds"), (TS * 1000, "nanoseconds")],
    )
    def test_timestamp_unit_is_inferred_from_its_magnitude_with_one_warning(self, ts: float, unit: str) -> None:
        collector = ReadingsCollector(1000, "tank")
        list(collector.add([(ts, "a", 1), (ts, "b", 1)], TS))
        found = list(collector.flush())
        if isinstance(ts, int):
            bulk = readings(ts=array("q", [ts]), names=["a"], codes=array("B", [0]), values=array("d", [1]))
            found += collector.add(bulk, TS)
        assert {row[0] for batch in found for row in rows(batch)} == {TS}
        (told,) = collector.notes.pop_pending()
        assert f"timestamps are interpreted as {unit} since 1970" in told
        assert "2023-11-14 22:13:20 UTC" in told

    @pytest.mark.parametrize("per_s", [1, 1000, 10**6, 10**9])
    def test_timestamp_unit_follows_the_device_clock_near_1970(self, per_s: int) -> None:
        collector = ReadingsCollector(1000, "tank")
        list(collector.add([(90 * per_s, "a", 1)], 90_500_000))
        (batch,) = collector.flush()
        assert rows(batch) == [(90_000_000, "a", 1.0)]

    @pytest.mark.parametrize("wrong", [b"on", object(), [1], [("a",)], [("a", 1, 2, 3)], [{"a": 1}]])
    def test_result_of_the_wrong_shape_is_rejected_and_nothing_is_buffered(self, wrong: Any) -> None:
        collector = ReadingsCollector(1000, "tank")
        with pytest.raises(RejectError):
            list(collector.add(wrong, TS))
        assert collector.rows == 0

    def test_batch_is_split_when_its_names_grow_large(self) -> None:
        batches = collected({f"{i}{'x' * 50_000}": i for i in range(10)})
        assert len(batches) > 2
        assert sum(len(batch) for batch in batches) == 10

    @pytest.mark.parametrize(("names", "width"), [(3, 1), (300, 2)])
    def test_name_codes_use_the_narrowest_integer_type(self, names: int, width: int) -> None:
        collector = ReadingsCollector(1000, "tank")
        list(collector.add({f"n{i}": i for i in range(names)}, TS))
        (batch,) = collector.flush()
        assert columns(batch)["name"].width == width


class TestReadings:
    def test_arrays_form_their_own_batch_after_the_buffered_rows(self) -> None:
        bulk = readings(
            ts=array("q", [TS + 1, TS + 2]), names=["a", "b"], codes=array("B", [1, 0]), values=array("d", [5, 6])
        )
        assert collected({"single": 1}, bulk) == [[(TS, "single", 1.0)], [(TS + 1, "b", 5.0), (TS + 2, "a", 6.0)]]

    def test_long_arrays_are_split_into_batches_in_order(self) -> None:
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
            {"ts": array("f", [1.0])},
            {"ts": ["noon"]},
            {"codes": [0.5]},
            {"codes": array("B", [1])},
            {"codes": array("h", [-1])},
            {"values": array("d", [])},
            {"names": [1]},
            {"names": [""]},
        ],
    )
    def test_readings_rejects_wrong_types_lengths_and_codes(self, change: dict[str, Any]) -> None:
        good = {"ts": array("q", [1]), "names": ["a"], "codes": array("B", [0]), "values": array("d", [1.0])}
        readings(**good)  # type: ignore[arg-type]
        with pytest.raises(RejectError):
            readings(**{**good, **change})  # type: ignore[arg-type]


class TestLoader:
    def load(self, tmp_path: Path, text: str, name: str = "tank_functions.py") -> Any:
        path = tmp_path / name
        path.write_text(text)
        return load_file(path)

    def test_load_file_lists_functions_in_order_with_the_file_digest_as_version(self, tmp_path: Path) -> None:
        text = "from edgewater import every\n@every(1)\ndef b(): pass\n@every(2)\ndef a(): pass\ndef c(): pass\n"
        program = self.load(tmp_path, text)
        assert list(program.functions) == ["b", "a"]
        assert program.version.hex() != self.load(tmp_path, text + "#\n").version.hex()
        assert program.version == self.load(tmp_path, text).version
        assert len(program.version) == 8

    def test_file_can_import_sibling_modules_without_redeclaring_their_functions(self, tmp_path: Path) -> None:
        (tmp_path / "neighbour_of_tank.py").write_text(
            "from edgewater import every\nLEVEL = 3\n@every(1)\ndef other(): pass\n"
        )
        program = self.load(
            tmp_path,
            "from edgewater import every\nfrom neighbour_of_tank import LEVEL, other\n"
            "@every(1)\ndef tank(): return {'level': LEVEL}\n",
        )
        assert list(program.functions) == ["tank"]
        assert program.functions["tank"].call() == {"level": 3}

    def test_load_file_does_not_run_the_main_block(self, tmp_path: Path) -> None:
        text = "from edgewater import every\n@every(1)\ndef f(): pass\nif __name__ == '__main__': raise SystemExit\n"
        assert list(self.load(tmp_path, text).functions) == ["f"]

    def test_file_without_functions_is_rejected_with_a_hint(self, tmp_path: Path) -> None:
        with pytest.raises(RejectError, match="@every"):
            self.load(tmp_path, "def f(): pass\n")

    def test_unknown_function_name_is_rejected_with_the_available_names(self, tmp_path: Path) -> None:
        program = self.load(tmp_path, "from edgewater import every\n@every(1)\ndef f(): pass\n")
        assert program.get_function("")[0] == "f"
        with pytest.raises(RejectError, match="declares f"):
            program.get_function("g")

    def test_built_in_host_loads_with_a_version(self) -> None:
        program = load_builtin("host")
        assert list(program.functions) == ["host"]
        assert len(program.version) == 8


class TestPublic:
    def test_function_process_imports_no_sqlite_mqtt_or_tls(self) -> None:
        code = (
            "import sys, edge_agent; before = set(sys.modules); assert 'msgspec' not in before, before;"
            "import edge_agent.functions.runner.child_main;"
            "heavy = {'sqlite3', 'paho', 'ssl', 'asyncio', 'http', 'email', 'pyarrow'} & set(sys.modules);"
            "assert not heavy, heavy"
        )
        subprocess.run([sys.executable, "-c", code], check=True, timeout=DEADLINE_S, cwd=ROOT)
