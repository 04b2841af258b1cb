"""Deduplicate the records of the message log and decode the accepted batches. Invalid records become dead letters.

Batches of a built-in stream must have its columns and types. Those of a stream that the job declares may have no other
columns than the declared ones and their siblings. Batches are grouped by the columns that they were sent with, and both
string encodings count as one type. Each group later becomes one Arrow table.

Only the default job stores undecodable records and gap records. Other jobs skip them, and dead-letter only the batches
that their own stream declarations reject.

Guarantees: the deduplication state advances with every record, so an undecodable record never blocks its partition. Its
payload is stored with the reason. A gap record counts only the seqs that were not covered before.

Limits: the records and their decompressed bodies are held in memory. A reason has at most 1,000 characters.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from edgewater.errors import DecodeError, RejectError
from edgewater.protocol.child_batches import ChildNameError, split_children
from edgewater.protocol.columns import Column
from edgewater.protocol.dead_letter_records import RecordOrigin, decode_dead_letter
from edgewater.protocol.dedup import Outcome, PartitionDedup, Verdict
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Header, Kind, batch_body, decode_body, decode_skipped, parse_message_header
from stream_jobs.jobs.arrow_columns import (
    DecodedBatch,
    StreamColumns,
    build_batch,
    check_stream_columns,
    match_declared_columns,
    needs_conversion,
)
from stream_jobs.jobs.job import KNOWN_STREAMS, RESERVED_STREAM_NAME, Job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord

from .body_layouts import BodyLayouts
from .repeated_texts import measure_repeated_texts

_REASON_CHARACTERS_MAX = 1000
# Looking up the member of an enum is too slow for code that runs for every record.
_ACCEPTED = Outcome.ACCEPTED
_BATCH = Kind.BATCH


class AcceptedRecord(msgspec.Struct, frozen=True, gc=False):
    """A batch or gap record that passed deduplication. `verdict` has the range of seqs that it newly covers."""

    record: ConsumedRecord
    header: Header
    verdict: Verdict


class RejectedRecord(NamedTuple):
    """A message that cannot be converted to rows and becomes a dead letter.

    Without a `header`, the dead letter has no device, epoch or seq. `job` is the job that rejected the message, or None
    if no job is responsible. If a bridge rejected the message, `topic` and `payload` are those of the MQTT message.
    Otherwise the message log's topic and the record's value are stored. A letter with the rows of one `child` is filed
    under that child, and not under the gateway in its header.
    """

    record: ConsumedRecord
    reason: str
    header: Header | None
    job: str | None = None
    topic: str = LOG_BATCHES
    payload: bytes | None = None
    child: str = ""
    origin: RecordOrigin | None = None


class SkippedRows(NamedTuple):
    """A range of one stream's seqs that will never arrive. `stream` and `rows` are None if they are unknown."""

    header: Header
    seq_first: int
    seq_last: int
    stream: str | None
    rows: int | None
    received_at_us: int


@dataclass(slots=True)
class DeduplicationResult:
    """The records that were accepted, those that were rejected, and a count of each outcome."""

    accepted: list[AcceptedRecord] = field(default_factory=list)
    dead_letters: list[RejectedRecord] = field(default_factory=list)
    outcomes: Counter[Outcome] = field(default_factory=Counter)


@dataclass(slots=True)
class BatchGroup:
    """Batches of one stream that have the same columns, with the record that each came from."""

    stream: str
    columns: StreamColumns
    batches: list[DecodedBatch] = field(default_factory=list)
    records: list[ConsumedRecord] = field(default_factory=list)


_GroupKey = str | tuple[str, frozenset[tuple[str, str]]]
"""The name of a declared stream, or a stream's name together with columns that were not declared so."""


@dataclass(slots=True)
class DecodeResult:
    """The decoded batches in groups, the gaps, and the records that could not be decoded."""

    groups: dict[_GroupKey, BatchGroup] = field(default_factory=dict)
    skipped: list[SkippedRows] = field(default_factory=list)
    dead_letters: list[RejectedRecord] = field(default_factory=list)
    text_bytes: int = 0
    """The memory that repeated texts will take beyond the messages' sizes (see `repeated_texts.py`)."""


def reject_record(record: ConsumedRecord, reason: str, header: Header | None, job: str | None = None) -> RejectedRecord:
    """Return a RejectedRecord whose reason is truncated to the limit."""
    return RejectedRecord(record, reason[:_REASON_CHARACTERS_MAX], header, job)


def _reject_headerless_record(record: ConsumedRecord, problem: str) -> RejectedRecord:
    """Reject a record without a header, which is either a bridge's dead letter or unrecognized bytes."""
    try:
        from_bridge = decode_dead_letter(record.value)
    except DecodeError:
        return reject_record(record, problem, None)
    reason = from_bridge.reason
    if from_bridge.payload_bytes > len(from_bridge.payload):
        reason += f" (the first {len(from_bridge.payload)} of its {from_bridge.payload_bytes} bytes are kept)"
    return RejectedRecord(record, reason, None, None, from_bridge.topic, from_bridge.payload, origin=from_bridge.origin)


def deduplicate(dedup: PartitionDedup, records: Iterable[ConsumedRecord], into: DeduplicationResult) -> None:
    """Apply the records of one partition to `dedup`, in offset order, and add the outcome to `into`."""
    accepted_before = len(into.accepted)
    for record in records:
        header: Header | None
        try:
            header = parse_message_header(record.value)
            problem = ""
        except DecodeError as error:
            header = None
            problem = str(error)
        body = b""
        if header is not None and not header.device and header.kind is Kind.IN:
            body = record.value[header.header_bytes :]
        verdict = dedup.apply(record.offset, record.append_time_ms, header, body)
        if verdict.outcome is _ACCEPTED:
            assert header is not None
            into.accepted.append(AcceptedRecord(record, header, verdict))
            continue
        into.outcomes[verdict.outcome] += 1
        if verdict.outcome is Outcome.MALFORMED:
            into.dead_letters.append(_reject_headerless_record(record, problem))
        elif verdict.outcome is Outcome.EXPIRED and header is not None and header.kind is not Kind.CLOSE:
            reason = f"epoch {header.epoch} of {header.device} was closed and forgotten; an old copy of its spool sends"
            into.dead_letters.append(reject_record(record, reason, header))
    if accepted := len(into.accepted) - accepted_before:
        into.outcomes[_ACCEPTED] += accepted


def decode_accepted(accepted: Iterable[AcceptedRecord], job: Job) -> DecodeResult:
    """Decode the accepted batches of the streams that `job` reads. For the default job, decode gap records too."""
    decoded = DecodeResult()
    layouts: BodyLayouts[BatchGroup] = BodyLayouts()
    for item in accepted:
        try:
            if item.header.kind is _BATCH:
                if job.reads_stream(item.header.stream):
                    _add_batch(item, job, decoded, layouts)
            elif job.is_default:
                decoded.skipped += _decode_gap_record(item)
        except DecodeError as error:
            if not job.is_default:
                continue
            decoded.dead_letters.append(reject_record(item.record, str(error), item.header))
            if item.header.kind is Kind.SKIP:
                decoded.skipped.append(_build_unknown_gap(item))
    return decoded


def _add_batch(item: AcceptedRecord, job: Job, decoded: DecodeResult, layouts: BodyLayouts[BatchGroup]) -> None:
    header = item.header
    record = item.record
    body = batch_body(header, record.value[header.header_bytes :])
    group_and_batch = layouts.decode(header, body, record.append_time_ms * 1000)
    if group_and_batch is not None:
        group, batch = group_and_batch
        decoded.text_bytes += measure_repeated_texts(batch)
    else:
        try:
            batch = build_batch(header, decode_body(body, header.rows), record.append_time_ms * 1000)
        except ChildNameError as error:
            if (valid := _reject_invalid_children(item, str(error), job, decoded)) is not None:
                _add_batch(valid, job, decoded, layouts)
            return

        decoded.text_bytes += measure_repeated_texts(batch)
        try:
            group, batch = _find_group(batch, job, decoded)
        except RejectError as error:
            # Every job declares the built-in streams, so only the default job dead-letters their invalid batches.
            if job.is_default or header.stream not in KNOWN_STREAMS:
                decoded.dead_letters.append(reject_record(record, str(error), header, job.name))
            return
        layouts.learn(body, batch, group)
    group.batches.append(batch)
    group.records.append(record)


def _reject_invalid_children(
    item: AcceptedRecord, reason: str, job: Job, decoded: DecodeResult
) -> AcceptedRecord | None:
    """Dead-letter the rows that have an invalid child name, and return a batch of the others if there are any."""
    by_validity = split_children(item.record.value, bool)
    records = {is_valid: msgspec.structs.replace(item.record, value=part) for is_valid, part in by_validity.items()}
    if False in records and job.is_default:
        decoded.dead_letters.append(reject_record(records[False], reason, item.header))
    if True not in records:
        return None
    return AcceptedRecord(records[True], parse_message_header(records[True].value), item.verdict)


def _find_group(batch: DecodedBatch, job: Job, decoded: DecodeResult) -> tuple[BatchGroup, DecodedBatch]:
    """Return the batch's group, and the batch with its columns in the group's order. Raise RejectError if none fits."""
    stream = batch.header.stream
    declared = job.streams.get(stream)
    if declared is None or (stream not in KNOWN_STREAMS and needs_conversion(batch.columns, declared)):
        group, columns = _group_by_sent_columns(stream, batch.columns, decoded)
    else:
        columns = match_declared_columns(batch.columns, declared)
        group = decoded.groups.get(stream) or decoded.groups.setdefault(stream, BatchGroup(stream, declared))
    return group, batch if columns is batch.columns else msgspec.structs.replace(batch, columns=columns)


def _group_by_sent_columns(
    stream: str, columns: list[Column], decoded: DecodeResult
) -> tuple[BatchGroup, list[Column]]:
    """Return the group for `columns`, and the columns in that group's order.

    Raise RejectError if the stream's name or columns cannot be used for a table.
    """
    types = {column.name: "string" if column.type == "dictionary" else column.type for column in columns}
    key = (stream, frozenset(types.items()))
    group = decoded.groups.get(key)
    if group is None:
        if stream.lower() == RESERVED_STREAM_NAME:
            raise RejectError(
                f"no stream may be named {RESERVED_STREAM_NAME}, which is a table of its own; rename the stream"
            )
        check_stream_columns(stream, types)
        group = decoded.groups[key] = BatchGroup(stream, types)
    if list(types) != list(group.columns):
        by_name = {column.name: column for column in columns}
        columns = [by_name[name] for name in group.columns]
    return group, columns


def _build_unknown_gap(item: AcceptedRecord) -> SkippedRows:
    verdict = item.verdict
    return SkippedRows(item.header, verdict.seq_first, verdict.seq_last, None, None, item.record.append_time_ms * 1000)


def _decode_gap_record(item: AcceptedRecord) -> list[SkippedRows]:
    """Return one entry per stream, with the first and last of its newly covered seqs."""
    by_stream: dict[str, SkippedRows] = {}
    for entry in decode_skipped(item.header, item.record.value[item.header.header_bytes :]):
        if entry.seq < item.verdict.seq_first:
            continue
        previous = by_stream.get(entry.stream)
        if previous is None:
            received_at_us = item.record.append_time_ms * 1000
            by_stream[entry.stream] = SkippedRows(
                item.header, entry.seq, entry.seq, entry.stream, entry.rows, received_at_us
            )
        else:
            by_stream[entry.stream] = previous._replace(seq_last=entry.seq, rows=(previous.rows or 0) + entry.rows)
    return list(by_stream.values()) or [_build_unknown_gap(item)]
