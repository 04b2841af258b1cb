"""The rows of children, and arrays and bytes as values."""

import math
from array import array

import numpy as np
import pandas as pd
import pytest

from edge_agent.functions.rows.function_collector import FunctionCollector
from edgewater import child, limits, readings
from edgewater.errors import RejectError
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows

TS = 1_700_000_000_000_000


def collect(*results, stream="readings", device="gw1"):
    """Return the rows of each batch without `ts`, and the warnings."""
    collector = FunctionCollector("meters", stream, 1000, device)
    batches = [batch for result in results for batch in collector.add(result, TS)]
    batches += collector.flush()
    tables = [decode_rows(batch.body, batch.rows) for batch in batches]
    for batch, rows in zip(batches, tables, strict=True):
        assert (wire.decode_body(batch.body, batch.rows)[0].name == "device") == ("device" in rows[0])
        assert {row.pop("ts") for row in rows} == {TS}
    return tables, collector.notes.pop_pending()


class TestChildren:
    def test_readings_of_children_travel_apart_from_those_of_the_gateway(self):
        result = [child("m1", {"volts": 230, "mode": "eco"}), ("load", 0.5), child("m2", 231.5)]
        assert collect(result) == (
            [
                [{"name": "load", "value": 0.5}],
                [{"device": "m1", "name": "volts", "value": 230}, {"device": "m2", "name": "meters", "value": 231.5}],
                [{"device": "m1", "name": "mode", "value": "eco"}],
            ],
            [],
        )

    def test_child_takes_rows_of_a_stream_from_a_generator(self):
        result = [{"n": 0}, child("m1", ({"n": n} for n in (1, 2)))]
        expected = [[{"n": 0}], [{"device": "m1", "n": 1}, {"device": "m1", "n": 2}]]
        assert collect(result, stream="events") == (expected, [])

    def test_child_takes_arrays_of_readings(self):
        result = child("m1", readings(ts=[TS], names=["x"], codes=[0], values=[1.5]))
        assert collect(result) == ([[{"device": "m1", "name": "x", "value": 1.5}]], [])

    @pytest.mark.parametrize(
        "bad",
        [child("a~b", 1), child("", 1), child("a/b", 1), child(7, 1), child("x" * 125, 1), child("a", child("b", 1)),
         child("a", b"raw"), child("a", [("x", 1), 2])],
    )  # fmt: skip
    def test_invalid_child_loses_only_its_own_rows_with_a_warning(self, bad):
        tables, warnings = collect([child("m1", 1), bad, child("m2", 2)])
        assert [(row["device"], row["value"]) for rows in tables for row in rows] == [("m1", 1), ("m2", 2)]
        assert [text.startswith("child ") for text in warnings] == [True]

    def test_key_named_device_cannot_assign_a_row_to_a_child(self):
        tables, (warning,) = collect([{"device": "m1", "n": 1}, child("m2", {"device": "m3", "n": 2})], stream="events")
        assert tables == [[{"n": 1}], [{"device": "m2", "n": 2}]]
        assert "'device'" in warning

    def test_children_past_the_limit_are_stored_with_one_warning(self):
        count = limits.CHILDREN_MAX + 2
        tables, (warning,) = collect([child(f"m{number}", 1) for number in range(count)])
        assert sum(map(len, tables)) == count
        assert "at most 1,000 children" in warning


class TestArrays:
    @pytest.mark.parametrize(
        ("value", "expected"),
        [
            (np.array([1.5, 2], "float32"), array("f", [1.5, 2])),
            (np.array([1.5, 2], ">f4"), array("f", [1.5, 2])),
            (np.array([0.1, 9, 0.2])[::2], array("d", [0.1, 0.2])),
            (np.array([1, -2], "int16"), array("d", [1, -2])),
            (np.array([1, 255], "uint8"), array("d", [1, 255])),
            (np.array([]), array("d")),
            (pd.Series([0.1, 0.2]), array("d", [0.1, 0.2])),
            ([1, 0.1], array("d", [1, 0.1])),
            (array("h", [3]), array("d", [3])),
            (b"\xff\xd8", b"\xff\xd8"),
            (b"", b""),
            (bytearray(b"a"), b"a"),
            (memoryview(b"a"), b"a"),
        ],
    )
    def test_value_keeps_its_numbers_and_its_width(self, value, expected):
        (((row, _),), warnings) = collect([{"x": value}, {"n": 1}], stream="events")
        assert (repr(row["x"]), warnings) == (repr(expected), [])

    @pytest.mark.parametrize("value", [[1.0, None], np.ma.array([1.0, 2.0], mask=[False, True])])
    def test_missing_item_is_nan(self, value):
        (((row,),), _) = collect({"x": value}, stream="events")
        assert row["x"][0] == 1.0
        assert math.isnan(row["x"][1])

    def test_buffer_that_the_function_reuses_is_copied(self):
        collector = FunctionCollector("meters", "events", 1000)
        samples, photo = np.zeros(1), bytearray(1)
        for number in (1, 2):
            samples[0] = photo[0] = number
            assert not list(collector.add({"samples": samples, "photo": photo}, TS))
        (batch,) = collector.flush()
        assert [(row["samples"][0], row["photo"][0]) for row in decode_rows(batch.body, batch.rows)] == [(1, 1), (2, 2)]

    def test_column_of_both_widths_loses_no_digit(self):
        tables, warnings = collect({"x": np.ones(1, "float32")}, {"x": [0.1]}, stream="events")
        assert ([row["x"][0] for rows in tables for row in rows], warnings) == ([1.0, 0.1], [])

    def test_array_among_readings_is_left_out_and_the_warning_names_the_remedy(self):
        tables, (warning,) = collect({"rms": 1.0, "spectrum": np.zeros(4)})
        assert tables == [[{"name": "rms", "value": 1.0}]]
        assert "stream='meters'" in warning


@pytest.mark.parametrize(
    "ts",
    [
        np.array([TS, TS]),
        np.array([TS, TS]) * 1000,
        np.full(2, TS / 1e6),
        np.array([TS, TS], "datetime64[us]").astype("datetime64[ns]"),
        pd.to_datetime([TS, TS], unit="us"),
        pd.to_datetime([TS, TS], unit="us", utc=True).tz_convert("Asia/Tokyo"),
    ],
)
def test_readings_takes_arrays_of_numpy_and_pandas(ts):
    result = readings(ts=ts, names=["x", "y"], codes=np.arange(2), values=np.array([0.5, 2], "float32"))
    tables, _ = collect(result)
    assert tables == [[{"name": "x", "value": 0.5}, {"name": "y", "value": 2.0}]]


@pytest.mark.parametrize("time", ["NaT", "1970-01-01T01:00"])
def test_datetime64_that_would_pass_for_another_unit_is_refused(time):
    with pytest.raises(RejectError, match="has NaT, or a time outside"):
        readings(ts=np.array([time], "datetime64[s]"), names=["x"], codes=[0], values=[1.0])
