"""Topics, names, acknowledgement messages, and the wire format with its golden bytes."""

import threading
import zlib
from array import array
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import msgspec
import pytest

from edge_agent.functions.ipc_messages import CounterReport, decode_from_function
from edgewater import limits
from edgewater.errors import DecodeError, LimitError, RejectError
from edgewater.protocol import acknowledgements, columns, health_reports, shard_tables, topics, wire
from edgewater.protocol.dead_letter_records import decode_dead_letter
from edgewater.protocol.names import EPOCH_MAX, check_device, check_stream, sanitize_device_name
from edgewater.protocol.sharding import shard_of
from stream_jobs.checkpoints.records import decode_checkpoint

GOLDEN = Path(__file__).parents[3] / "compatibility" / "golden" / "wire"
EPOCH = 911_234_005_414_707_205
CLOSE = partial(wire.encode_close, device="pump-7", epoch=EPOCH, seq_last=7)
SKIP = partial(wire.encode_skip, device="pump-7", epoch=EPOCH, seq_first=7, seq_last=7, reason=wire.GapReason.LOST)
MARKER = partial(wire.encode_marker, wire.Kind.OUT, shard=7, table_number=7)


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("pump-7.local", "pump-7.local"), ("my host", "my-host"), ("größe", "gr--e"), ("", "device"), ("..", "--"),
        ("a" * 300, "a" * 128),
    ],
)  # fmt: skip
def test_any_hostname_converts_to_a_valid_device_name(host: str, name: str) -> None:
    assert check_device(sanitize_device_name(host)) == name


def test_topic_round_trips_and_wrong_shard_is_rejected() -> None:
    assert topics.split_device_topic(topics.batch_topic("pi-4")) == ("batch", "pi-4")
    assert topics.split_device_topic(topics.hello_topic("pi-4")) == ("hello", "pi-4")
    wrong = (shard_of("pi-4") + 1) % 256
    with pytest.raises(DecodeError, match=f"names shard '{wrong}'"):
        topics.split_device_topic(f"edgewater/batch/{wrong}/pi-4")


@pytest.mark.parametrize("name", ["", "a b", "a/b", "x" * 129, "ü", "a\n", "..", "#", "+"])
def test_name_that_would_break_a_topic_or_path_is_rejected(name: str) -> None:
    with pytest.raises(RejectError):
        check_device(name)


def test_stream_name_must_be_an_identifier() -> None:
    assert check_stream("readings_1m") == "readings_1m"
    for wrong in ("1m", "a-b", "", "x" * 65):
        with pytest.raises(RejectError):
            check_stream(wrong)


def _run_on_small_stack(function, *arguments):
    """Compiled code may recurse as far as its thread's stack allows, and the usual stack holds any of our messages."""
    previous_size = threading.stack_size(128 * 1024)
    try:
        with ThreadPoolExecutor(1) as executor:
            return executor.submit(function, *arguments).result()
    finally:
        threading.stack_size(previous_size)


def test_deeply_nested_message_raises_decode_error() -> None:
    """The decoder skips unknown trailing fields recursively, so this once crashed it with RecursionError."""
    nested = b"\x91" * 4000 + b"\xc0"
    hello = b"\x94\x01\xc4\x08" + bytes(8) + b"\x90"
    report = msgspec.to_builtins(CounterReport(calls=1, failed=1, missed=1))
    for decode, start in (
        (acknowledgements.decode_hello, hello),
        (acknowledgements.decode_acknowledgement, b"\x95" + hello[1:] + b"\x01"),
        (health_reports.decode_report, b"\x9d\x01\x01\x01\x01\x01\xa0\xc2\xa0\x01\xa0\x01\xa0"),
        (shard_tables.decode_table, b"\x94\x01\x01\x90"),
        (decode_dead_letter, b"\x98\x01\x01\xa0\xa0\xc4\x00\x01\xc0"),
        (decode_checkpoint, b"\x96\x01\xa0\x01\xc4\x00\x01"),
        (decode_from_function, b"\xdc" + (len(report) + 1).to_bytes(2) + b"".join(map(msgspec.msgpack.encode, report))),
    ):
        with pytest.raises(DecodeError, match="Stack overflow"):
            _run_on_small_stack(decode, start + nested)


def test_hello_and_acknowledgement_round_trip() -> None:
    hello = acknowledgements.make_hello(b"12345678", (acknowledgements.SpooledEpoch(EPOCH, 5, True),))
    assert acknowledgements.decode_hello(acknowledgements.encode(hello)) == hello
    answer = acknowledgements.make_acknowledgement(b"12345678", ((EPOCH, 4),), 1_790_000_000_000_000)
    assert acknowledgements.decode_acknowledgement(acknowledgements.encode(answer)) == answer
    with pytest.raises(LimitError):
        acknowledgements.make_hello(b"12345678", (acknowledgements.SpooledEpoch(EPOCH, 5, True),) * 65)


def golden_messages() -> dict[str, bytes]:
    """Return one message of each kind, built from fixed values."""
    body = wire.encode_columns(
        [
            columns.timestamp_column("ts", array("q", [1_790_000_000_000_000, 1_790_000_000_200_000])),
            columns.dictionary_column("name", array("B", [0, 1]), ("cpu_percent", "load_1m")),
            columns.float_column("value", array("d", [12.5, 0.75])),
            columns.integer_column("count", [None, -(1 << 63)]),
            columns.boolean_column("ok", [True, False]),
            columns.string_column("note", ["grüß", "gott"]),
        ]
    )
    common = {"device": "pi4", "epoch": EPOCH}
    return {
        "batch": wire.encode_batch(
            body,
            **common,
            seq=7,
            rows=2,
            stream="readings",
            function="host",
            function_version=bytes(range(8)),
            trace=bytes(range(24)),
            compress=False,
        ),
        "skip": wire.encode_skip(
            **common,
            seq_first=8,
            seq_last=9,
            reason=wire.GapReason.DROPPED,
            skipped=[wire.SkippedBatch(8, "readings", 1000), wire.SkippedBatch(9, "events", 1)],
        ),
        "lost": wire.encode_skip(**common, seq_first=10, seq_last=1_000_000, reason=wire.GapReason.LOST),
        "close": wire.encode_close(**common, seq_last=9),
        "out": wire.encode_marker(wire.Kind.OUT, shard=17, table_number=2),
        "in": wire.encode_marker(wire.Kind.IN, shard=17, table_number=2, out_offset=99, state=b"\x90"),
    }


@pytest.mark.parametrize("name", ["batch", "skip", "lost", "close", "out", "in"])
def test_wire_format_matches_the_golden_files(name: str) -> None:
    message = golden_messages()[name]
    assert message.hex() == (GOLDEN / f"v1-{name}.hex").read_text().strip()
    header, body = wire.decode_header(message)
    if name == "batch":
        assert [column.name for column in wire.decode_columns(header, body)] == [
            "ts", "name", "value", "count", "ok", "note",
        ]  # fmt: skip
    if name == "skip":
        assert [item.rows for item in wire.decode_skipped(header, body)] == [1000, 1]


def test_long_gap_record_is_small_and_round_trips() -> None:
    """An offline device stores these records, so they must be small."""
    listed = [wire.SkippedBatch(seq, ("readings", "alarms")[seq % 9 == 0], 20) for seq in range(1, 513)]
    message = wire.encode_skip(
        device="pi4", epoch=EPOCH, seq_first=1, seq_last=512, reason=wire.GapReason.DROPPED, skipped=listed
    )
    assert len(message) < 300
    assert wire.decode_skipped(*wire.decode_header(message)) == listed


def test_invalid_column_values_are_rejected() -> None:
    with pytest.raises(LimitError, match="column n value of 9223372036854775808"):
        columns.integer_column("n", [1 << 63])
    with pytest.raises(RejectError, match="surrogate"):
        columns.string_column("s", ["\ud800"])
    with pytest.raises(RejectError, match="2 rows"):
        wire.encode_columns([columns.integer_column("a", [1]), columns.integer_column("b", [1, 2])])
    with pytest.raises(LimitError, match="batch rows"):
        wire.encode_columns([columns.integer_column("a", array("q", bytes(8 * 65_537)))])
    with pytest.raises(LimitError, match="batch rows of 0"):
        wire.encode_columns([])
    with pytest.raises(RejectError, match="same name"):
        wire.encode_columns([columns.integer_column("a", [1]), columns.integer_column("a", [1])])


def test_body_that_inflates_beyond_its_declared_size_is_rejected() -> None:
    body = bytes(3 * 1024 * 1024)
    message = wire.encode_batch(body, device="d", epoch=EPOCH, seq=1, rows=1, stream="s")
    header, sent = wire.decode_header(message)
    assert header.coding == wire.Coding.ZLIB
    lying = wire.Header(**{**{f: getattr(header, f) for f in header.__slots__}, "body_raw_bytes": 100})
    with pytest.raises(DecodeError, match="inflates to another size"):
        wire.decode_columns(lying, sent)


def test_truncated_and_corrupted_bodies_give_different_errors() -> None:
    header, body = wire.decode_header(
        wire.encode_batch(b"\x91\x01", device="d", epoch=EPOCH, seq=1, rows=1, stream="s")
    )
    with pytest.raises(DecodeError, match="body of 1 bytes; its header says 2"):
        wire.batch_body(header, body[:1])
    with pytest.raises(DecodeError, match="body checksum does not match"):
        wire.batch_body(header, memoryview(b"\x91\x02"))


def test_invalid_names_in_a_received_header_are_rejected() -> None:
    """Any publisher can write a header, and its names reach tables and terminals."""
    made = wire.encode_batch(b"x", device="pump", epoch=1 << 40, seq=1, rows=1, stream="rows", function="tank")
    for name in (b"pump", b"rows", b"tank"):
        size = wire.parse_message_header(made).header_bytes
        head = made[: size - 4].replace(name, b"a\x1b[m")
        with pytest.raises(DecodeError):
            wire.parse_message_header(head + zlib.crc32(head).to_bytes(4, "little") + made[size:])


@pytest.mark.parametrize(
    ("encode", "field", "taken", "refused"),
    [
        (CLOSE, "epoch", (1, EPOCH_MAX), (0, EPOCH_MAX + 1)),
        (CLOSE, "seq_last", (0, 1 << 62), ((1 << 62) + 1,)),
        (SKIP, "seq_first", (1, 7), (0, 8)),
        (MARKER, "shard", (0, limits.SHARDS - 1), (limits.SHARDS,)),
        (MARKER, "table_number", (1,), (0,)),
    ],
    ids=["epoch", "seq", "first seq", "shard", "table"],
)
def test_header_numbers_are_accepted_at_their_limits_and_rejected_beyond(
    encode: Callable[..., bytes], field: str, taken: tuple[int, ...], refused: tuple[int, ...]
) -> None:
    for number in taken:
        wire.parse_message_header(encode(**{field: number}))
    for number in refused:
        with pytest.raises(DecodeError):
            wire.parse_message_header(encode(**{field: number}))


def test_uncompressed_body_is_accepted_at_its_limit_and_rejected_beyond() -> None:
    encode = partial(
        wire.encode_batch, device="d", epoch=EPOCH_MAX, seq=1, rows=1, stream="readings", compress=True
    )  # fmt: skip
    encode(bytes(limits.BODY_RAW_BYTES_MAX))
    with pytest.raises(LimitError, match="return fewer rows at once"):
        encode(bytes(limits.BODY_RAW_BYTES_MAX + 1))
