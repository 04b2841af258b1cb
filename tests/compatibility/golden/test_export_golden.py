"""What an export of 0.11 has stored stays readable. Never record an existing sample again."""

from pathlib import Path

import msgspec

from edgewater_server.alarms.exports.left_rows import DeletionState
from edgewater_server.alarms.exports.offer_file import OFFERS_FILE, read_offers
from edgewater_server.alarms.exports.sent_records import SentRecords
from lake.transaction_log.regions import Span

GOLDEN = Path(__file__).parent / "exports"


def test_offers_are_read_up_to_a_line_that_was_cut_short():
    (record,) = SentRecords(read_offers(GOLDEN / OFFERS_FILE)).take().to_pylist()
    assert {name: value for name, value in record.items() if value is not None} == {
        "id": "a" * 32,
        "receiver": "erp",
        "answer": "offered",
        "row_time_us": 5,
        "table_name": "days",
        "row_key": '{"device":"pump"}',
        "row_device": "pump",
        "row_fields": '{"site":"north"}',
    }


def test_deletion_state_is_read():
    states = msgspec.msgpack.decode((GOLDEN / "deletions.msgpack").read_bytes(), type=dict[str, DeletionState])
    assert states == {"": DeletionState(7, (Span(1, 2),), (Span(3, 4),), (Span(5, 6),), (Span(7, 8),), "hold-7")}
