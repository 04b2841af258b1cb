"""The worker's handling of batches with the rows of a gateway's children."""

import pytest

from edgewater.protocol import columns, wire
from edgewater.protocol.dedup import Outcome, Verdict
from stream_jobs.jobs.loader import load_job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.rows.decoding import AcceptedRecord, DeduplicationResult
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_deduplicated

pytestmark = pytest.mark.parametrize("encoding", ["string", "dictionary"])


def accept_batch(gateway: str, children: list[str], encoding: str) -> AcceptedRecord:
    rows = len(children)
    names = columns.string_column("device", children)
    if encoding == "dictionary":
        names = columns.dictionary_column("device", list(range(rows)), tuple(children))
    body = wire.encode_columns(
        [
            names,
            columns.timestamp_column("ts", [10**15] * rows),
            columns.string_column("name", ["voltage"] * rows),
            columns.float_column("value", [230.0] * rows),
        ]
    )
    message = wire.encode_batch(
        body, device=gateway, epoch=5, seq=1, rows=rows, stream="readings", children=wire.has_child_column(body)
    )
    record = ConsumedRecord(0, 0, 1, message)
    return AcceptedRecord(record, wire.parse_message_header(message), Verdict(Outcome.ACCEPTED, 1, 1))


def list_devices(batches: list[AcceptedRecord], tombstones: dict[str, int] | None = None) -> dict[str, list[str]]:
    appends = process_deduplicated(load_job(), DeduplicationResult(batches), PhaseTimer(), None, tombstones).appends
    return {table: appends[table]["device"].to_pylist() for table in ("readings", "dead_letters") if table in appends}


def test_equal_bodies_of_two_gateways_are_rows_of_different_devices(encoding: str) -> None:
    batches = [accept_batch(gateway, ["a", "b"], encoding) for gateway in ("gw1", "gw2")]
    assert list_devices(batches) == {"readings": ["gw1~a", "gw1~b", "gw2~a", "gw2~b"]}


def test_row_with_an_invalid_child_name_is_a_dead_letter_and_the_others_are_stored(encoding: str) -> None:
    batch = accept_batch("gw1", ["a", "gw2~b"], encoding)
    assert list_devices([batch]) == {"readings": ["gw1~a"], "dead_letters": ["gw1"]}


def test_tombstones_drop_the_rows_of_an_erased_child_but_not_those_of_an_erased_gateways_children(
    encoding: str,
) -> None:
    batch = accept_batch("gw1", ["a", "b"], encoding)
    assert list_devices([batch], {"gw1": 9999, "gw1~a": 9999}) == {"readings": ["gw1~b"]}
