"""Collecting return values into batches: column types, row shapes, limits and error messages."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import pytest

from edge_agent.functions.api import child
from edge_agent.functions.rows.function_collector import FunctionCollector
from edge_agent.functions.rows.open_batches import BATCH_BYTES, OPEN_BATCHES_MAX, ORDERED_BATCHES_MAX
from edge_agent.functions.rows.readings_collector import ReadingsCollector
from edge_agent.functions.rows.table_collector import TableCollector
from edgewater import limits
from edgewater.errors import LimitError, RejectError
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows

TS = 1_700_000_000_000_000
Row = dict[str, Any]


def batches(*results: Any, batch_rows: int = 1000) -> list[list[Row]]:
    """Return the decoded batches that the results of some calls produce on the stream `events`."""
    found = FunctionCollector("door", "events", batch_rows)
    made = [batch for result in results for batch in found.add(result, TS)]
    made += found.flush()
    assert not found.notes.pop_pending()
    return [decode_rows(batch.body, batch.rows) for batch in made]


def rows(*results: Any) -> list[Row]:
    """Return the rows of some calls without their common timestamp."""
    found = [row for batch in batches(*results) for row in batch]
    assert all(row.pop("ts") == TS for row in found)
    return found


def types(result: Any) -> dict[str, str]:
    """Return the wire type of each column."""
    made = TableCollector("door", "events", 1000)
    list(made.add(result, TS))
    (batch,) = made.flush()
    return {column.name: column.type for column in wire.decode_body(batch.body, batch.rows)}


def refused(*results: Any) -> str:
    """Return the error that the last result causes. The rows of earlier results must stay buffered."""
    found = FunctionCollector("door", "events", 1000)
    for result in results[:-1]:
        list(found.add(result, TS))
    before = found.rows
    with pytest.raises(RejectError) as raised:
        found.add(results[-1], TS)
    assert found.rows == before
    return str(raised.value)


def left_out(*results: Any) -> str:
    """Return the warning about the single value that was dropped from the last result."""
    found = FunctionCollector("door", "events", 1000)
    for result in results[:-1]:
        list(found.add(result, TS))
    assert not found.notes.pop_pending()
    list(found.add(results[-1], TS))
    assert found.notes.dropped_count == 1
    (text,) = found.notes.pop_pending()
    return text


@dataclass
class Door:
    """A row with declared types."""

    name: str
    angle: float
    opened: int | None = None
    at: datetime | None = None


class Pair(NamedTuple):
    """A row as a named tuple."""

    level: float
    note: str


class TestValues:
    @pytest.mark.parametrize(
        ("value", "type_", "back"),
        [
            (1.5, "float64", 1.5),
            (7, "int64", 7),
            ((1 << 53) + 1, "int64", (1 << 53) + 1),
            ((1 << 63) - 1, "int64", (1 << 63) - 1),
            (-(1 << 63), "int64", -(1 << 63)),
            (True, "bool", True),
            ("größer \U0001f600", "dictionary", "größer \U0001f600"),
            ("", "dictionary", ""),
            (Decimal("0.5"), "float64", 0.5),
            (Fraction(1, 4), "float64", 0.25),
            (np.float32(0.5), "float64", 0.5),
            (np.float64(0.1), "float64", 0.1),
            (np.int64(1 << 60), "int64", 1 << 60),
            (np.uint8(200), "int64", 200),
            (np.bool_(True), "bool", True),
            (np.str_("text"), "dictionary", "text"),
            (pd.Timestamp("1970-01-01 00:00:01", tz="UTC"), "timestamp", 1_000_000),
            (datetime(1970, 1, 1, 0, 0, 1, 5, tzinfo=UTC), "timestamp", 1_000_005),
            (datetime(1970, 1, 1, 2, tzinfo=timezone(timedelta(hours=2))), "timestamp", 0),
            (datetime(1969, 12, 31, 23, 59, 59, 999999, tzinfo=UTC), "timestamp", -1),
        ],
    )
    def test_value_gets_its_column_type_and_round_trips(self, value: Any, type_: str, back: Any) -> None:
        assert types({"x": value})["x"] == type_
        (row,) = rows({"x": value})
        assert row["x"] == back
        assert type(row["x"]) is type(back)

    @pytest.mark.parametrize(
        ("value", "says"),
        [
            (1 << 63, "beyond 64 bits; send it as text"),
            (-(1 << 63) - 1, "beyond 64 bits"),
            (["a", "b"], "has items that are not real numbers"),
            ({"a": 1}, "is a dict; a column takes one value a row"),
            ([[1.0], [2.0]], "has items that are not real numbers"),
            ([1, (1 << 53) + 1], "has no exact float64"),
            (np.array([1j]), "has items that are not real numbers"),
            (np.array(["2025-01-01"], "datetime64[ns]"), "has items that are not real numbers"),
            (object(), "is an object"),
            (1j, "is a complex"),
            (np.complex128(1), "is a complex128"),
            (np.datetime64("2025-01-01"), "cannot be converted to float"),
            (pd.NaT, "is not a valid time; send None"),
            (pd.Timestamp("2025-01-01"), "has no time zone"),
            (date(2025, 1, 1), "is a date; send a datetime with a time zone"),
            (datetime(2025, 1, 1), "has no time zone; specify one"),  # noqa: DTZ001 - naive on purpose
            ("\ud800", "lone surrogate"),
            (np.zeros((2, 2)), "has 2 dimensions; flatten it"),
            (Decimal("sNaN"), "cannot be converted to float"),
        ],
    )
    def test_unsupported_value_is_dropped_with_a_warning_that_names_function_and_column(
        self, value: Any, says: str
    ) -> None:
        text = left_out({"good": 1}, [{"good": 2}, {"good": 3, "bad": value}])
        assert says in text
        assert "column 'bad' of function door" in text

    def test_string_over_64_kib_is_dropped_with_size_and_limit(self) -> None:
        assert rows({"x": "a" * limits.STRING_BYTES_MAX})
        assert "65537 exceeds its limit of 65536" in left_out({"x": "a" * (limits.STRING_BYTES_MAX + 1)})


class TestRows:
    @pytest.mark.parametrize("nothing", [None, [], {}, (), iter(())])
    def test_empty_result_produces_no_batch(self, nothing: Any) -> None:
        assert batches(nothing) == []

    def test_mappings_dataclasses_named_tuples_and_iterables_of_them_are_rows(self) -> None:
        row = {"level": 1.0, "note": "a"}
        many: list[Any] = [row, [row], (row,), (each for each in [row]), Pair(1.0, "a"), [Pair(1.0, "a")]]
        assert rows(*many) == [row] * len(many)
        assert rows(Door("front", 1)) == [{"name": "front", "angle": 1.0}]

    @pytest.mark.parametrize("wrong", [5, 1.5, "text", b"bytes", [1], [("a", 1)], [None], Door, object()])
    def test_result_of_the_wrong_shape_is_rejected_with_function_and_stream(self, wrong: Any) -> None:
        text = refused(wrong)
        assert "function door" in text
        assert "stream events" in text

    def test_missing_or_none_values_are_null_and_all_null_columns_are_omitted(self) -> None:
        assert rows([{"a": 1}, {"b": "x"}, {"a": None, "b": None, "c": None}]) == [
            {"a": 1, "b": None}, {"a": None, "b": "x"}, {"a": None, "b": None},
        ]  # fmt: skip
        assert batches({"a": None}) == [[{"ts": TS}]]

    def test_ts_column_sets_the_row_time_and_defaults_to_the_call_time(self) -> None:
        at = datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)
        found = batches([{"ts": TS + 5, "a": 1}, {"ts": at, "a": 2}, {"ts": None, "a": 3}, {"a": 4}])
        assert [row["ts"] for row in found[0]] == [TS + 5, 1_000_000, TS, TS]

    @pytest.mark.parametrize("ts", ["now", True, 1 << 70, float("nan"), [], datetime(2025, 1, 1)])  # noqa: DTZ001 - naive on purpose
    def test_row_with_an_invalid_ts_is_dropped(self, ts: Any) -> None:
        assert "column 'ts' of function door" in left_out({"ts": ts, "a": 1})

    @pytest.mark.parametrize(
        "name",
        [
            "device",
            "epoch",
            "seq",
            "row",
            "function",
            "function_version",
            "received_at",
            "trace",
            "unset_clock",
            "Device",
        ],
    )
    def test_reserved_column_name_is_dropped(self, name: str) -> None:
        assert "is reserved" in left_out({name: 1})

    @pytest.mark.parametrize("name", ["", 5, None, "x" * 129, "\ud800", "a\0b", "TS"])
    def test_invalid_column_name_is_dropped(self, name: Any) -> None:
        assert "column name" in left_out({name: 1})

    def test_column_name_that_differs_only_in_case_starts_a_batch_and_is_dropped_only_within_a_row(self) -> None:
        assert batches({"Temp": 1}, {"temp": 2}) == [[{"ts": TS, "Temp": 1}], [{"ts": TS, "temp": 2}]]
        assert "differs from Temp only in case" in left_out({"Temp": 1, "temp": 1})


class TestTypes:
    def test_integer_column_widens_to_float_within_a_batch(self) -> None:
        found = batches({"a": 1}, {"a": None}, {"a": 0.5}, {"a": 2})
        assert [[row["a"] for row in batch] for batch in found] == [[1.0, None, 0.5, 2.0]]
        assert all(type(row["a"]) is float for row in found[0] if row["a"] is not None)

    def test_inexact_widening_splits_the_batch_and_keeps_later_inexact_integers(self) -> None:
        large = (1 << 53) + 1
        found = batches({"a": large}, {"a": 0.5})
        assert [[row["a"] for row in batch] for batch in found] == [[large], [0.5]]
        assert rows({"a": 0.5}, {"a": large}, {"a": 1.5}) == [{"a": 0.5}, {"a": large}, {"a": 1.5}]

    @pytest.mark.parametrize(
        ("first", "second"), [(1, "x"), ("x", 1), (1, True), (True, 1), (1.5, True), (1.5, b"x"), (1.5, "x")]
    )
    def test_value_of_another_type_starts_a_batch_and_rows_keep_their_order(self, first: Any, second: Any) -> None:
        found = batches({"a": first}, {"a": None}, {"a": second}, {"a": second}, {"a": first})
        assert repr([[row["a"] for row in batch] for batch in found]) == repr([[first, None], [second] * 2, [first]])

    def test_integers_and_times_do_not_share_a_column(self) -> None:
        made = TableCollector("door", "events", 1000)
        found = [*made.add([{"a": 5}, {"a": datetime(2025, 1, 1, tzinfo=UTC)}], TS), *made.flush()]
        assert [wire.decode_body(batch.body, 1)[1].type for batch in found] == ["int64", "timestamp"]

    def test_value_that_alternates_between_types_needs_few_batches_and_none_before_the_flush(self) -> None:
        sent = [{"n": n, "a": "busy" if n % 2 else 0.5} for n in range(500)]
        made = TableCollector("door", "events", 1000)
        assert [batch for row in sent for batch in made.add(row, TS)] == []
        assert len([*made.flush()]) == ORDERED_BATCHES_MAX
        assert sorted(rows(sent), key=lambda row: row["n"]) == sent

    def test_rows_with_ever_new_combinations_of_types_close_the_open_batches(self) -> None:
        sent = [{f"c{bit}": "x" if n >> bit & 1 else 0.5 for bit in range(5)} for n in range(OPEN_BATCHES_MAX + 1)]
        assert len([*TableCollector("door", "events", 1000).add(sent, TS)]) == OPEN_BATCHES_MAX
        assert rows(sent) == sent

    def test_text_of_one_child_costs_no_value_of_another(self) -> None:
        found = rows([child("a", {"v": "busy"}), child("b", {"v": 0.5})])
        assert found == [{"device": "a", "v": "busy"}, {"device": "b", "v": 0.5}]

    def test_annotation_fixes_the_column_type_and_other_values_go_to_a_sibling(self) -> None:
        assert types(Door("front", 90)) == {"ts": "timestamp", "name": "dictionary", "angle": "float64"}
        assert types(Door("front", 1.0, opened=4.0))["opened"] == "int64"  # type: ignore[arg-type]

        made = TableCollector("door", "events", 1000)
        odd = Door("front", "wide", opened=0.5)  # type: ignore[arg-type]
        (batch,) = [*made.add(odd, TS), *made.flush()]
        assert decode_rows(batch.body, 1) == [
            {"ts": TS, "name": "front", "angle": None, "opened": None, "angle__text": "wide", "opened__number": 0.5}
        ]
        assert (types(odd)["angle"], types(odd)["opened"]) == ("float64", "int64")
        assert made.notes.dropped_count == 0
        assert "values such as 'wide' go to the column 'angle__text'" in made.notes.pop_pending()[0]

    def test_rejected_call_does_not_record_column_types(self) -> None:
        made = TableCollector("door", "events", 1000)
        with pytest.raises(RejectError):
            made.add([{"new": 0.5}, 5], TS)
        (batch,) = [*made.add({"new": 1}, TS), *made.flush()]
        assert (batch.rows, wire.decode_body(batch.body, 1)[1].type) == (1, "int64")


class TestBounds:
    def test_batch_is_split_at_the_row_and_byte_limits(self) -> None:
        assert [len(batch) for batch in batches([{"a": i} for i in range(5)], batch_rows=2)] == [2, 2, 1]
        made = TableCollector("door", "events", 16_384)
        found = list(made.add(({"a": f"{i}{'x' * 1000}"} for i in range(1000)), TS))
        assert len(found) > 2
        assert max(len(batch.body) for batch in found) < BATCH_BYTES + 2000

    def test_oversized_row_loses_only_its_largest_value(self) -> None:
        row = {"small": 1.5, "photo": bytes(300_000), "wave": np.zeros(20_000)}
        assert "column 'photo'" in left_out(row)
        assert "the limit is 458,752; lower a picture's JPEG quality or resolution" in left_out(row)
        collector = TableCollector("door", "events", 1000)
        (batch,) = [*collector.add(row, TS), *collector.flush()]
        assert [set(found) for found in decode_rows(batch.body, batch.rows)] == [{"ts", "small", "wave"}]

    def test_oversized_value_stays_a_problem_until_its_column_has_one_that_fits(self) -> None:
        collector = TableCollector("door", "events", 1000)
        list(collector.add({"photo": bytes(500_000)}, TS, "north"))
        list(collector.add({"photo": None, "label": "cat"}, TS, "north"))
        list(collector.add({"photo": bytes(10)}, TS, "south"))
        assert "column 'photo' of child 'north' makes a row of 500,031 bytes" in collector.notes.lasting_problem

        list(collector.add({"photo": bytes(10)}, TS, "north"))
        assert collector.notes.lasting_problem == ""

    def test_row_of_the_largest_size_travels_alone_within_the_limit_of_a_batch(self) -> None:
        photo = np.random.default_rng(0).bytes(limits.ROW_BYTES_MAX - 100)
        collector = TableCollector("door", "events", 1000)
        found = [*collector.add([{"text": "x" * 60_000}, {"photo": photo}, {"n": 1}], TS), *collector.flush()]
        assert [batch.rows for batch in found] == [1, 1, 1]
        assert len(photo) < len(found[1].body) < limits.BATCH_BYTES_MAX

    def test_more_than_254_columns_lose_the_last_values_or_split_a_batch(self) -> None:
        assert len(rows({f"c{i}": i for i in range(254)})[0]) == 254
        assert "exceeds its limit of 254" in left_out({f"c{i}": i for i in range(255)})
        found = batches({f"c{i}": 1 for i in range(200)}, {f"d{i}": 1 for i in range(200)})
        assert [len(batch) for batch in found] == [1, 1]
        assert "exceeds its limit of 1024" in left_out(
            *({f"c{n}_{i}": 1 for i in range(205)} for n in range(4)), {f"d{i}": 1 for i in range(205)}
        )

    def test_endless_generator_is_rejected_at_the_row_limit(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("edge_agent.functions.rows.table_collector.CALL_ROWS_MAX", 100)
        monkeypatch.setattr("edge_agent.functions.rows.readings_collector.CALL_ROWS_MAX", 100)

        def endless(row: Any) -> Iterator[Any]:
            while True:
                yield row

        assert "exceeds its limit of 100" in refused(endless({"a": 1}))
        with pytest.raises(LimitError, match="exceeds its limit of 100"):
            ReadingsCollector(1000, "tank").add(endless(("a", 1)), TS)


class TestReadings:
    def readings(self, result: Any) -> list[tuple[str, float]]:
        """Return the (name, value) rows that a function `tank` writes to the default stream."""
        made = FunctionCollector("tank", "readings", 1000)
        found = [*made.add(result, TS), *made.flush()]
        return [(row["name"], row["value"]) for batch in found for row in decode_rows(batch.body, batch.rows)]

    @pytest.mark.parametrize("number", [5, 5.0, np.int32(5), np.float32(5), Decimal(5), Fraction(5)])
    def test_single_number_is_named_after_its_function(self, number: Any) -> None:
        assert self.readings(number) == [("tank", 5.0)]

    def test_python_and_numpy_booleans_become_one_and_zero(self) -> None:
        assert self.readings(True) == [("tank", 1.0)]
        assert self.readings({"a": np.bool_(False)}) == [("a", 0.0)]

    def test_dataclass_fields_become_reading_names(self) -> None:

        @dataclass
        class Room:
            temperature: float
            people: int

        assert self.readings(Room(21.5, 3)) == [("temperature", 21.5), ("people", 3.0)]

    def test_aware_datetime_is_accepted_as_a_timestamp(self) -> None:
        made = FunctionCollector("tank", "readings", 1000)
        list(made.add([(datetime(1970, 1, 1, 0, 0, 2, tzinfo=UTC), "a", 1)], TS))
        (batch,) = made.flush()
        assert decode_rows(batch.body, batch.rows)[0]["ts"] == 2_000_000

    @pytest.mark.parametrize("wrong", [[{"a": 1}], b"raw", [1]])
    def test_non_reading_result_is_rejected_with_a_suggested_stream(self, wrong: Any) -> None:
        with pytest.raises(RejectError, match=r"function tank a stream of its own.*stream='tank_rows'"):
            self.readings(wrong)

    def test_custom_mapping_type_is_accepted(self) -> None:

        class Lazy(Mapping[str, float]):
            def __getitem__(self, key: str) -> float:
                return 2.0

            def __iter__(self) -> Iterator[str]:
                return iter(["a"])

            def __len__(self) -> int:
                return 1

        assert self.readings(Lazy()) == [("a", 2.0)]
