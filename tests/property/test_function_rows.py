"""Property tests for the rows that edge functions return and for MQTT topic filters."""

import math
from datetime import UTC, datetime, timedelta
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from edge_agent.functions.rows.function_collector import FunctionCollector
from edge_agent.functions.rows.table_collector import TableCollector
from edge_agent.functions.topic_filter import check_filter, matches
from edgewater import limits
from edgewater.errors import RejectError
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows

TS = 1_700_000_000_000_000
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
RESERVED = {
    "ts",
    "device",
    "epoch",
    "seq",
    "row",
    "function",
    "function_version",
    "received_at",
    "trace",
    "unset_clock",
}

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=40)
names = st.text(st.characters(exclude_categories=["Cs", "Cc"]), min_size=1, max_size=12).filter(
    lambda name: name.lower() not in RESERVED
)
kinds = st.sampled_from(
    [
        # Half of them beyond what a float64 holds exactly: hypothesis by itself draws small ones.
        st.integers(-(1 << 63), (1 << 63) - 1) | st.integers((1 << 53) + 1, (1 << 63) - 1),
        st.floats(),
        st.booleans(),
        texts,
        st.datetimes(datetime(1900, 1, 1), datetime(2200, 1, 1), timezones=st.just(UTC)),  # noqa: DTZ001 - bounds of aware ones
    ]
)


@st.composite
def tables(draw: st.DrawFn) -> list[dict[str, Any]]:
    """Rows whose columns each have one kind of value, or null, or are absent."""
    columns = draw(st.dictionaries(names, kinds, min_size=1, max_size=5))
    lowered = {name.lower(): name for name in columns}
    row = st.fixed_dictionaries(
        {"ts": st.integers(10**14, 10**17 - 1)},
        optional={name: st.none() | columns[name] for name in lowered.values()},
    )
    return draw(st.lists(row, min_size=1, max_size=30))


def same(sent: Any, found: Any) -> bool:
    """Exactly the value: not a number is itself, and a time is its microseconds."""
    if isinstance(sent, datetime):
        return bool((sent - EPOCH) // timedelta(microseconds=1) == found)
    if isinstance(sent, float) and math.isnan(sent):
        return isinstance(found, float) and math.isnan(found)
    return type(sent) is type(found) and sent == found


@given(table=tables(), batch_rows=st.integers(1, 10), calls=st.integers(1, 3))
def test_function_rows_keep_order_values_and_types_through_a_wire_round_trip(
    table: list[dict[str, Any]], batch_rows: int, calls: int
) -> None:
    made = TableCollector("f", "events", batch_rows)
    batches = []
    for start in range(calls):
        batches += list(made.add(table[start::calls], TS))
    batches += made.flush()
    assert not made.notes.pop_pending()
    found: list[dict[str, Any]] = []
    for batch in batches:
        rows, body = batch.rows, batch.body
        message = wire.encode_batch(body, device="d", epoch=1, seq=1, rows=rows, stream="events")
        assert len(message) <= limits.BATCH_BYTES_MAX
        header, sent_body = wire.decode_header(message)
        assert wire.decode_columns(header, sent_body) == wire.decode_body(body, rows)
        found += decode_rows(body, rows)
    sent = [row for start in range(calls) for row in table[start::calls]]
    assert len(found) == len(sent)
    for row, back in zip(sent, found, strict=True):
        for name in row.keys() | back.keys():
            if row.get(name) is None:
                assert back.get(name) is None
            else:
                assert same(row[name], back[name]), (name, row[name], back[name])


anything = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5) | st.binary(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3) | st.integers(), inner, max_size=3),
    max_leaves=8,
)


@given(results=st.lists(anything, max_size=5), stream=st.sampled_from(["events", "readings"]))
def test_any_function_result_is_collected_or_rejected_without_side_effects(results: list[Any], stream: str) -> None:
    made = FunctionCollector("f", stream, 1000)
    for result in results:
        before = made.rows
        try:
            batches = list(made.add(result, TS))
        except RejectError:
            assert made.rows == before
        else:
            for batch in batches:
                decode_rows(batch.body, batch.rows)
    rows = made.rows
    assert sum(len(decode_rows(batch.body, batch.rows)) for batch in made.flush()) == rows


levels = st.sampled_from(["", "a", "b", "edgewater", "$SYS"])
filter_levels = levels | st.just("+")


def slow_match(wanted: list[str], topic: list[str]) -> bool:
    """The grammar, read recursively."""
    if wanted == ["#"]:
        return True
    if not wanted or not topic:
        return wanted == topic
    return wanted[0] in ("+", topic[0]) and (
        slow_match(wanted[1:], topic[1:]) if wanted[1:] != ["#"] or topic[1:] else True
    )


@given(
    wanted=st.lists(filter_levels, min_size=1, max_size=4),
    rest=st.booleans(),
    topic=st.lists(levels, min_size=1, max_size=4),
)
def test_topic_filters_follow_the_mqtt_grammar_and_never_match_edgewater_topics(
    wanted: list[str], rest: bool, topic: list[str]
) -> None:
    """The grammar is in section 4.7 of MQTT 3.1.1."""
    wanted = [*wanted, "#"] if rest else wanted
    text = "/".join(wanted)
    try:
        check_filter(text)
    except RejectError:
        return
    expected = slow_match(wanted, topic)
    if topic[0] == "edgewater" or (topic[0] == "$SYS" and wanted[0] != "$SYS"):
        expected = False
    assert matches(text, "/".join(topic)) is expected
