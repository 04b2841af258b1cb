"""Test mappings of Sparkplug B: datatypes, aliases, deaths and rebirth requests."""

import contextlib
from pathlib import Path

import pytest

from edgewater.errors import DecodeError
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.formats import sparkplug_nodes
from stream_jobs.ingest.mappings.formats.sparkplug_nodes import MissingBirthError
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.mqtt_source.broker_session import BrokerSession
from stream_jobs.ingest.mappings.settings import MappingSettings
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder, read_values
from tests.support.services.sparkplug import encode_field, encode_metric, encode_payload

GOLDEN = Path(__file__).parents[5] / "compatibility" / "golden" / "sparkplug"
"""Births written by other libraries, after which the files are named. sparkplug-payload is Eclipse Tahu's."""
SPARKPLUG = 'format = "sparkplug"\n'
ONLINE = "sparkplug/online"
AT_MS = 1_767_319_445_000
NBIRTH, NDATA, NDEATH = (f"spBv1.0/g/{kind}/n" for kind in ("NBIRTH", "NDATA", "NDEATH"))
DBIRTH, DDATA, DDEATH = (f"spBv1.0/g/{kind}/n/d" for kind in ("DBIRTH", "DDATA", "DDEATH"))
FLOW = encode_metric(name="flow", alias=1, datatype=2, int_value=0)
MINUS_TWO = encode_metric(alias=1, int_value=65534)


def make_bd_seq(number):
    return encode_metric(name="bdSeq", datatype=4, long_value=number)


def make_born_decoder(lines="", **options):
    """Return a decoder that has seen the births of node n and its device d, and expects seq 2."""
    decoder = make_decoder(SPARKPLUG + lines, **options)
    read_values(decoder, NBIRTH, encode_payload(0, make_bd_seq(7), encode_metric(name="load", alias=1, datatype=7)))
    read_values(decoder, DBIRTH, encode_payload(1, FLOW))
    return decoder


def test_scalars_datasets_and_templates_written_by_eclipse_tahu():
    items = make_decoder(SPARKPLUG).decode(NBIRTH, (GOLDEN / "sparkplug-payload-1.0.3.bin").read_bytes(), RECEIVED_US)
    rows = list_rows(items)
    assert {name: value for _, _, name, value in rows} == {
        "i8": -5, "i16": -300, "i32": -70000, "i64": -5 * 10**9, "u8": 200, "u16": 60000, "u32": 4 * 10**9,
        "u64": 5 * 10**9, "f": 1.5, "d": 0.1, "b": 0, "s": "idle", "t": "ü", "id": "a-b", "at": AT_MS, "old": 7,
        "old.Quality": 500, "set.0.x": -1, "set.0.y": "a", "set.1.x": 2, "set.1.y": "b", "m1.rpm": -900, "m1.gear": -2,
        ONLINE: 1,
    }  # fmt: skip
    assert {(name.startswith("old"), time_us // 1000) for _, time_us, name, _ in rows} == {
        (False, AT_MS),
        (True, AT_MS - 60_000),
    }
    assert items[0].left_out == ("field 'raw' is binary; list it in `names` to keep it as base64",)


def test_arrays_and_narrow_integers_written_by_pysparkplug():
    assert read_values(make_decoder(SPARKPLUG), NBIRTH, (GOLDEN / "pysparkplug-0.6.1.bin").read_bytes()) == {
        "i8": -5, "i16": -300, "shorts.0": -1, "shorts.1": 2, "longs.0": 2**40, "floats.0": 1.5, "flags.0": 0,
        "flags.1": 1, "flags.2": 1, "words.0": "a", "words.1": "b", "times.0": AT_MS, ONLINE: 1,
    }  # fmt: skip


def test_alias_takes_name_and_datatype_from_the_birth_of_its_own_device():
    decoder = make_born_decoder()
    assert read_values(decoder, DDATA, encode_payload(2, MINUS_TWO)) == {"flow": -2}
    assert read_values(decoder, NDATA, encode_payload(3, MINUS_TWO)) == {"load": 65534}


def test_template_members_in_data_take_their_datatypes_from_the_birth():
    decoder = make_decoder(SPARKPLUG)
    read_values(decoder, NBIRTH, encode_payload(0, encode_metric(name="motor", alias=5, template_value=FLOW)))
    update = encode_metric(alias=5, template_value=encode_metric(name="flow", int_value=65534))
    assert read_values(decoder, NDATA, encode_payload(1, update)) == {"motor.flow": -2}


def test_named_metric_needs_no_birth_unless_its_sign_depends_on_the_datatype():
    decoder = make_decoder(SPARKPLUG)
    payload = encode_payload(5, encode_metric(name="timestamp", int_value=7))
    assert read_values(decoder, DDATA, payload) == {"timestamp": 7}
    with pytest.raises(MissingBirthError, match="datatype of Sparkplug metric 'a'"):
        read_values(decoder, DDATA, encode_payload(6, encode_metric(name="a", int_value=65534)))


def test_repeated_unreadable_and_ignored_messages_are_no_gap():
    decoder = make_born_decoder('ignore_topics = ["#/other"]')
    for _ in range(2):
        assert read_values(decoder, DDATA, encode_payload(2, MINUS_TWO)) == {"flow": -2}
    with pytest.raises(DecodeError, match="not Sparkplug"):
        read_values(decoder, DDATA, b"\xff")
    assert read_values(decoder, "spBv1.0/g/DDATA/n/other", encode_payload(4, MINUS_TWO)) == {}
    assert read_values(decoder, "spBv1.0/g/NCMD/n", encode_payload(None, FLOW)) == {}
    assert read_values(decoder, "spBv1.0/STATE/host", b'{"online":true}') == {}
    assert read_values(decoder, DDATA, encode_payload(5, MINUS_TWO)) == {"flow": -2}


@pytest.mark.parametrize(
    ("topic", "payload"),
    [
        (DDATA, encode_payload(1, encode_metric(name="a", double_value=1.0))),
        (NBIRTH, encode_payload(2)),
        (NDEATH, encode_payload(None, make_bd_seq(7))),
        (DDEATH, encode_payload(2)),
        (DBIRTH, encode_payload(2, FLOW, encode_metric(name="other", alias=1))),
        (DBIRTH, encode_payload(2, FLOW * 20)),
        (DBIRTH, b"\xff"),
    ],
    ids=["gap", "node birth", "node death", "device death", "alias twice", "oversized birth", "unreadable birth"],
)
def test_alias_is_forgotten(topic, payload):
    decoder = make_born_decoder(payload_bytes_max=200)
    with contextlib.suppress(DecodeError):
        read_values(decoder, topic, payload)
    with pytest.raises(MissingBirthError, match="alias 1 is not known"):
        read_values(decoder, DDATA, encode_payload(None, MINUS_TWO))


def test_swapped_messages_keep_the_aliases_and_both_give_their_rows():
    decoder = make_born_decoder()
    with pytest.raises(MissingBirthError, match="a message before it is missing"):
        read_values(decoder, DDATA, encode_payload(3, MINUS_TWO))
    assert read_values(decoder, NDATA, encode_payload(2, MINUS_TWO)) == {"load": 65534, "flow": -2}
    assert read_values(decoder, DDATA, encode_payload(4, MINUS_TWO)) == {"flow": -2}


def test_missing_seq_with_a_later_timestamp_is_from_a_missed_birth_and_closes_no_gap():
    decoder = make_born_decoder()
    for seq, timestamp in ((3, AT_MS), (2, AT_MS + 1)):
        with pytest.raises(MissingBirthError):
            read_values(decoder, DDATA, encode_payload(seq, MINUS_TWO, timestamp=timestamp))


def test_node_death_ends_its_devices_at_the_time_of_receipt_unless_its_bd_seq_is_old():
    decoder = make_born_decoder()
    assert decoder.decode(NDEATH, encode_payload(None, make_bd_seq(6)), RECEIVED_US) == []
    assert read_values(decoder, DDATA, encode_payload(2, MINUS_TWO)) == {"flow": -2}
    items = decoder.decode(NDEATH, encode_payload(None, make_bd_seq(7)), RECEIVED_US)
    assert list_rows(items) == [("n", RECEIVED_US, ONLINE, 0), ("d", RECEIVED_US, ONLINE, 0)]


def nest_templates(depth):
    return encode_metric(name="t", template_value=nest_templates(depth - 1)) if depth else FLOW


@pytest.mark.parametrize(
    ("topic", "payload", "reason"),
    [
        (NDATA, b'{"metrics":[]}', 'for JSON, write preset = "sparkplug"'),
        ("spBv1.0/g/DDATA/n", encode_payload(0, FLOW), "topic is not Sparkplug's"),
        (NDATA, encode_payload(0, encode_metric(int_value=1)), "neither a name nor an alias"),
        (NDATA, encode_payload(0, encode_metric(name="a", is_historical=1, int_value=1)), "has no timestamp"),
        (NDATA, encode_payload(0) + encode_field(5, b"packed"), "'body' is binary"),
        (NDATA, encode_payload(0, encode_metric(name="a", dataset_value=encode_field(2, "x"))), "dataset needs"),
        (NBIRTH, encode_payload(0, nest_templates(17)), "deeper than 16"),
        (
            NDATA,
            encode_payload(0, encode_metric(name="a" * 200, datatype=32, bytes_value=b"\0\0\1\0" + bytes(8192))),
            "more than 50000 readings",
        ),
    ],
    ids=lambda value: repr(value)[:24],
)
def test_invalid_message_is_rejected(topic, payload, reason):
    with pytest.raises(DecodeError, match=reason):
        read_values(make_decoder(SPARKPLUG), topic, payload)


def test_least_recently_seen_node_is_forgotten_at_the_memory_limit(monkeypatch):
    monkeypatch.setattr(sparkplug_nodes, "STATE_BYTES_MAX", 10_000)
    decoder = make_decoder(SPARKPLUG)
    for number in range(20):
        read_values(decoder, f"{NBIRTH}{number}", encode_payload(0, FLOW))
    assert read_values(decoder, f"{NDATA}18", encode_payload(1, MINUS_TWO)) == {"flow": -2}
    with pytest.raises(MissingBirthError):
        read_values(decoder, f"{NDATA}0", encode_payload(1, MINUS_TWO))


@pytest.mark.parametrize(("keys", "expected_s"), [("", [0, 5, 15, 35]), ("rebirth = false", [])])
def test_reconnect_forgets_aliases_and_births_are_requested_with_backoff_if_allowed(keys, expected_s):
    clock, mapping = ManualClock(), make_decoder(SPARKPLUG + keys).mapping
    handler = MappingMessageHandler(mapping, 65536, clock, print, DeadLetterEncoder(clock, print), print)
    handler.handle(NBIRTH, encode_payload(0, FLOW), RECEIVED_US)
    session = BrokerSession(handler, "mqtt://127.0.0.1:1", MappingSettings(), print, print)
    session.connection._on_session(True)
    session.connection.close()
    requests = []
    for second in range(40):
        items, (dead_letter,) = handler.handle(NDATA, encode_payload(second + 1, MINUS_TWO), RECEIVED_US)
        assert not items
        assert b"connection was down" in dead_letter
        if request := handler.take_rebirth_request():
            requests.append((second, request[0]))
        clock.advance(1)
    assert requests == [(second, "spBv1.0/g/NCMD/n") for second in expected_s]


@pytest.mark.parametrize(("fault", "expected"), [("no answer", 10), ("undeclared alias", 10), ("reconnects", 60)])
def test_slow_node_is_asked_less_and_less_often_unless_the_requests_help(fault, expected):
    clock = ManualClock()
    mapping = make_decoder(SPARKPLUG).mapping
    handler = MappingMessageHandler(mapping, 65536, clock, print, DeadLetterEncoder(clock, print), print)
    needs_birth = encode_metric(alias=99, int_value=1) if fault == "undeclared alias" else MINUS_TWO
    requests = 0
    seq = 0
    for _ in range(60):
        if fault == "reconnects":
            handler.on_connect()
        seq += 1
        handler.handle(NDATA, encode_payload(seq, needs_birth), RECEIVED_US)
        if handler.take_rebirth_request():
            requests += 1
            if fault != "no answer":
                handler.handle(NBIRTH, encode_payload(0, FLOW), RECEIVED_US)
                assert handler.handle(NDATA, encode_payload(1, MINUS_TWO), RECEIVED_US)[0]
                seq = 1
        clock.advance(60)
    assert requests == expected
