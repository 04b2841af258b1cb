"""Whatever a function's validation accepts can be encoded, and means the same as the built-in value."""

import enum
from collections import OrderedDict
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from types import MappingProxyType

import numpy as np
import pandas as pd
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from edge_agent.functions import ipc_messages
from edge_agent.functions.api import get_declaration
from edge_agent.functions.rows.function_collector import FunctionCollector
from edge_agent.functions.wsgi.http_gateway_call import call_wsgi_app
from edgewater import child, every, on_stream, on_topic, readings
from edgewater.errors import RejectError
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.call_messages import Call
from stream_jobs.jobs.state_fields import StateFields

NOW_US = 1_735_689_600_000_000


class Markup(str):
    """A string that survives `str()`, as Django's SafeString does."""

    __slots__ = ()

    def __str__(self):
        return self


class Unprintable:
    def __repr__(self):
        return "a file name that is not UTF-8: \udcff"


def as_subclass(value):
    return type("Subclass", (type(value),), {})(value)


def as_enum(value):
    return enum.Enum("Choice", {"MEMBER": value}, type=type(value)).MEMBER


def as_datetime(time_us):
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=time_us)


def with_types(values, *converters):
    """Return a strategy for pairs of a built-in value and the same value in another type."""
    return st.builds(lambda value, convert: (value, convert(value)), values, st.sampled_from(converters))


TEXT_TYPES = (str, as_subclass, as_enum, np.str_, Markup)
NAMES = with_types(st.text("abü温._", min_size=1, max_size=6), *TEXT_TYPES)
CHILDREN = with_types(st.text("abc", min_size=1, max_size=3), *TEXT_TYPES)
NUMBERS = st.one_of(
    with_types(st.integers(-(2**31), 2**31 - 1), as_subclass, as_enum, np.int32, np.int64, np.array),
    with_types(st.floats(-1e6, 1e6, width=32), as_subclass, as_enum, np.longdouble, Decimal, Fraction),
    with_types(st.booleans(), np.bool_),
)
FLOAT32 = st.floats(-1e6, 1e6, width=32).map(np.float32)
# As a reading, a float32 arrives with its shortest digits, which numpy prints. In a table, it keeps its exact value.
VALUES = NUMBERS | NAMES | FLOAT32.map(lambda number: (float(str(number)), number))
CELLS = NUMBERS | NAMES | FLOAT32.map(lambda number: (float(number), number))
CELLS |= with_types(st.just(b"\xff1"), as_subclass, np.bytes_, bytearray, memoryview)
TIMES = with_types(
    st.integers(NOW_US, NOW_US + 10**12),
    as_subclass,
    np.int64,
    Decimal,
    as_datetime,
    lambda time_us: pd.Timestamp(as_datetime(time_us)),
    lambda time_us: np.datetime64(time_us, "us"),
    lambda time_us: np.datetime64(time_us * 1000, "ns"),
)
LISTS = st.sampled_from([list, tuple, as_subclass])
MAPPINGS = st.sampled_from([dict, OrderedDict, MappingProxyType, as_subclass])
ODDITIES = [
    *(pd.NA, pd.NaT, np.datetime64("NaT", "ns"), np.timedelta64(5, "ns"), np.complex64(1 + 2j)),
    *(Decimal("NaN"), Decimal("1e999"), Fraction(10**400), np.bytes_(b"x"), np.float32("inf")),
    *(Markup("\udcff"), Markup(""), Unprintable(), object(), np.datetime64("9999999", "Y")),
]


def send(result, stream="readings"):
    """Return the rows that the agent gets for a result. Its warnings are encoded too."""
    collector = FunctionCollector("press", stream, batch_rows=100, device="gw")
    rows = []
    for batch in [*collector.add(result, NOW_US), *collector.flush()]:
        ipc_messages.encode(batch)
        rows += decode_rows(batch.body, batch.rows)

    for warning in [*collector.notes.pop_pending(), collector.notes.last_reason]:
        ipc_messages.encode(ipc_messages.ValueWarning(warning, "press.py:1"))
    return rows


@settings(max_examples=100)
@given(TIMES, NAMES, VALUES, CHILDREN, LISTS, MAPPINGS)
def test_readings_in_library_types_arrive_as_their_built_in_values(time, name, value, device, as_list, as_mapping):
    expected = {"ts": time[0], "name": name[0], "value": value[0]}
    result = as_list([as_list([time[1], name[1], value[1]])])

    assert send(result) == [expected]
    assert send(as_mapping({name[1]: value[1]})) == [expected | {"ts": NOW_US}]
    assert send(as_list([child(device[1], result)])) == [expected | {"device": device[0]}]
    assert send(readings(ts=[time[0]], names=[name[1]], codes=[0], values=[2])) == [expected | {"value": 2}]


@settings(max_examples=100)
@given(TIMES, NAMES, CELLS, CHILDREN, MAPPINGS)
def test_table_rows_in_library_types_arrive_as_their_built_in_values(time, name, value, device, as_mapping):
    expected = {"ts": time[0], name[0]: value[0]}
    row = as_mapping({np.str_("ts"): time[1], name[1]: value[1]})

    assert send([row, row], "parts") == [expected, expected]
    assert send(child(device[1], row), "parts") == [expected | {"device": device[0]}]


@pytest.mark.parametrize("oddity", ODDITIES, ids=lambda oddity: type(oddity).__name__)
def test_odd_name_time_or_value_costs_no_other_row(oddity):
    for odd_reading in [(oddity, 1), ("odd", oddity), (oddity, "odd", 1), child(oddity, 1)]:
        assert {"ts": NOW_US, "name": "cycles", "value": 7} in send([odd_reading, ("cycles", 7)])

    for odd_row in [{oddity: 1}, {"odd": oddity}, {"ts": oddity, "odd": 1}]:
        assert 7 in [row.get("cycles") for row in send([odd_row, {"cycles": 7}], "parts")]


@pytest.mark.filterwarnings("ignore:Casting complex")  # On a device, this warning is no error.
def test_complex_number_of_numpy_is_left_out_and_not_cut_to_its_real_part():
    assert send({"impedance": np.complex64(1 + 2j)}) == []
    assert send({"impedance": np.complex64(1 + 2j), "cycles": 7}, "parts") == [{"ts": NOW_US, "cycles": 7}]


@pytest.mark.parametrize("as_text", TEXT_TYPES)
def test_streams_and_topics_in_library_types_are_declared_as_built_in_strings(as_text):
    def encode_declarations(convert):
        stream = convert("parts")
        decorators = [every(1, stream), on_topic(convert("a/b"), stream), on_stream(convert("raw"), stream)]
        return [ipc_messages.encode(get_declaration(decorate(lambda *_: None))) for decorate in decorators]

    assert encode_declarations(as_text) == encode_declarations(str)


@pytest.mark.parametrize("as_text", TEXT_TYPES)
def test_reply_with_headers_in_library_types_can_be_encoded(as_text):
    def app(_environ, start_response):
        start_response(as_text("200 OK"), [(as_text("X-Mode"), as_text("auto"))])
        return [np.bytes_(b"done")]

    reply = call_wsgi_app(app, Call("app"))
    assert (reply.headers, reply.body) == ([("X-Mode", "auto")], b"done")
    assert b"X-Mode" in ipc_messages.encode(reply)


@settings(max_examples=100)
@given(NAMES, CELLS)
def test_state_of_a_step_in_library_types_is_restored_or_rejected_with_a_remedy(name, value):
    fields = StateFields({name[1]: None})
    assert fields.load(fields.store({name[1]: value[0]})[0]) == {name[0]: value[0]}

    try:
        encoded, _ = fields.store({name[1]: value[1]})
    except RejectError as error:
        assert "which cannot be stored; use numbers" in str(error)  # noqa: PT017 - both outcomes are valid
    else:
        assert fields.load(encoded) == {name[0]: value[0]}
