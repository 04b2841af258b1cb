"""Tests of the encoding of log records: golden files, damage and newer versions."""

import zlib
from pathlib import Path

import pytest

from edgewater.errors import LimitError, StopError
from lake.transaction_log.checkpoint import decode_checkpoint, encode_checkpoint
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import (
    RECORD_FORMAT,
    VERSION,
    Abort,
    Blob,
    Column,
    Decision,
    File,
    JobState,
    Lease,
    Outbox,
    Publication,
    Record,
    RecordBody,
    RemovedFile,
    StoredPositionUpdate,
    TableChange,
    decode_record,
    encode_record,
)
from tests.support.data.lake_log import AT_US

GOLDEN = Path(__file__).parents[3] / "compatibility" / "golden" / "transaction-log"
HOLDER = "c0ffee00c0ffee00c0ffee00c0ffee00"
FIRST = "0000000000000001-11111111111111111111111111111111"
SECOND = "0000000000000003-22222222222222222222222222222222"


def golden_bodies() -> list[RecordBody]:
    """Return one record body of each kind. All but the last are accepted."""
    statistics = {
        "numRecords": 2,
        "minValues": {"ts": "2026-09-21T14:13:20.000000Z", "value": 0.75},
        "maxValues": {"ts": "2026-09-21T14:13:20.200000Z", "value": 12.5},
        "nullCount": {"ts": 0, "value": 0},
    }
    columns = (Column("ts", "timestamp", "key"), Column("value", "double", "sum"))
    return [
        Lease(replaces=0, holder=HOLDER, duration_ms=10_000, place="boot pid:[1]", process="17 4711"),
        Decision(
            FIRST,
            {"readings": TableChange(schema=columns, adds=(File(f"{FIRST}-0.parquet", 813, statistics),))},
            (
                StoredPositionUpdate(
                    "readings",
                    0,
                    0,
                    42,
                    "kQ2jt0Q_SyqUJx2V1vEv5w",
                    JobState(base=Blob(inline=b"\x00state", size=6)),
                    305419896,
                    Outbox(1, 2, Blob(inline=b"messages", size=8)),
                ),
                StoredPositionUpdate(
                    "readings",
                    1,
                    0,
                    7,
                    "kQ2jt0Q_SyqUJx2V1vEv5w",
                    JobState(
                        base=Blob(path=f"states/{FIRST}-1.state", size=20_000, crc32="89abcdef"),
                        deltas=(Blob(inline=b"delta", size=5),),
                    ),
                ),
            ),
        ),
        Publication(lease=1, through=2, versions={"readings": 1}),
        Decision(
            SECOND,
            {
                "readings": TableChange(
                    adds=(File(f"{SECOND}-0.parquet", 700, {"numRecords": 2}),),
                    removes=(RemovedFile(f"{FIRST}-0.parquet", 813),),
                    data_change=False,
                )
            },
            note="compaction",
        ),
        Abort("0000000000000004-33333333333333333333333333333333"),
        Abort(SECOND),
    ]


def golden_records() -> list[Record]:
    """Return the golden bodies as numbered records."""
    return [
        Record(RECORD_FORMAT, VERSION, number, f"{number:032x}", AT_US + number, "host 17 c0ffee00", body)
        for number, body in enumerate(golden_bodies(), start=1)
    ]


@pytest.mark.parametrize("record", golden_records(), ids=lambda record: str(record.number))
def test_records_match_the_golden_files_and_round_trip(record: Record) -> None:
    content = encode_record(record)
    assert content == (GOLDEN / f"{record.number:020d}.json").read_bytes()
    assert decode_record(content, record.number) == record


def test_golden_records_produce_the_golden_checkpoint() -> None:
    log_state = LogState(LakeParameters())
    assert [log_state.apply(record) for record in golden_records()] == [None] * 5 + ["decided"]
    content = encode_checkpoint(log_state)
    # The golden file is from before the optional member `invalidations`, which comes last.
    golden = (GOLDEN / "checkpoints" / f"{log_state.number:020d}.json").read_bytes()
    assert content.partition(b',"invalidations":')[0] == golden.partition(b',"crc32":"' + golden[-11:])[0]
    assert vars(decode_checkpoint(content, 6, LakeParameters())) == vars(log_state)


@pytest.mark.parametrize("cut", [0, 1, 20, 21, 50])
def test_truncated_record_is_reported_as_damaged(cut: int) -> None:
    content = encode_record(golden_records()[1])
    with pytest.raises(StopError, match="transaction 2 is damaged"):
        decode_record(content[: len(content) - cut - 1], 2)
    with pytest.raises(StopError, match="transaction 2 is damaged"):
        decode_record(content[cut + 1 :], 2)


def test_every_flipped_bit_is_detected() -> None:
    content = encode_record(golden_records()[4])
    for index in range(len(content)):
        flipped = bytearray(content)
        flipped[index] ^= 1
        with pytest.raises(StopError):
            decode_record(bytes(flipped), 5)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (
            Decision(FIRST, {"t": TableChange(removes=(RemovedFile("f", 1),) * 3)}),
            "files of a transaction of 3",
        ),
        (
            Decision(FIRST, {}, (StoredPositionUpdate("j", 0, 0, 0, "", JobState()),) * 3),
            "links of a transaction of 3",
        ),
        (Abort("x" * 100), "transaction record bytes of"),
    ],
)
def test_record_over_a_limit_is_rejected(body: RecordBody, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("FILES_MAX", "LINKS_MAX"):
        monkeypatch.setattr(f"lake.transaction_log.records.{name}", 2)
    monkeypatch.setattr("lake.transaction_log.records.RECORD_BYTES_MAX", 200)
    with pytest.raises(LimitError, match=message):
        encode_record(Record(RECORD_FORMAT, VERSION, 1, "i", AT_US, "w", body))


def _sealed(text: bytes) -> bytes:
    return text + b',"crc32":"%08x"}\n' % zlib.crc32(text)


def test_newer_version_is_rejected_with_advice_to_upgrade() -> None:
    text = encode_record(golden_records()[0])[:-21].replace(b'"version":1', b'"version":4')
    with pytest.raises(StopError, match=r"transaction 1 is in version 4 of .*reads up to 3; upgrade Edgewater"):
        decode_record(_sealed(text), 1)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (b'"kind":"lease"', b'"kind":"vote"', "not a valid"),
        (RECORD_FORMAT.encode(), b"something-else", "has format 'something-else'"),
        (b'"number":1', b'"number":7', "transaction 1 says that it is 7"),
        (b'"replaces":0', b'"replaces":"x"', "not a valid"),
    ],
)
def test_record_of_the_wrong_kind_format_number_or_type_is_rejected(old: bytes, new: bytes, message: str) -> None:
    text = encode_record(golden_records()[0])[:-21].replace(old, new)
    with pytest.raises(StopError, match=message):
        decode_record(_sealed(text), 1)


def test_unknown_members_are_ignored() -> None:
    text = encode_record(golden_records()[4])[:-21] + b',"colour":"blue"'
    assert decode_record(_sealed(text), 5) == golden_records()[4]
