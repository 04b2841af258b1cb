"""Convert dead letters to rows, using the current jobs, mappings and version of Edgewater.

An agent's batch goes through the step that failed for it. If no job could read the batch, it goes through all the given
jobs. A third-party device's message goes through its mapping, and the resulting rows go through all the jobs. The epoch
of those rows is derived from the message's time and position in the log.

A letter for a part of a message gives only the values that it lists. A letter gives all its values or none.

A batch that was too new for an old release goes only to the named jobs that skipped it (`upgrade_offsets.py`).

Guarantees: the same dead letter always gives the same rows, provided that the jobs' steps are deterministic. Rows
that a device sent before it was erased are dropped.

Limits: one dead letter is decoded at a time, within the limits of the wire format.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from edgewater.errors import DecodeError, RejectError, quote_value
from edgewater.protocol.child_batches import count_child_rows, is_child_batch, split_children
from edgewater.protocol.dedup import Outcome, Verdict
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Header, Kind, encode_batch, parse_message_header
from lake.devices.tombstones import Tombstones
from stream_jobs.jobs.append_buffer import AppendBuffer, SchemaCheck, concat_chunks
from stream_jobs.jobs.column_converter import ColumnConverter
from stream_jobs.jobs.job import DEFAULT_JOB, KNOWN_STREAMS, Job, parse_failed_step
from stream_jobs.mappings.batch_rows import BatchColumns
from stream_jobs.mappings.decode import DecodedItem, MessageDecoder
from stream_jobs.mappings.formats.line_protocol import find_line_precision
from stream_jobs.mappings.partial_letters import PARTIAL_REASON_PREFIX, decode_partial_payload
from stream_jobs.mappings.rules import READINGS_TEXT, Mapping
from stream_jobs.worker.dead_letter_rows import DEAD_LETTERS
from stream_jobs.worker.decoding import AcceptedRecord, DeduplicationResult
from stream_jobs.worker.erased_devices import is_erased
from stream_jobs.worker.record_buffer import ConsumedRecord
from stream_jobs.worker.step import PhaseTimer, process_deduplicated
from stream_jobs.worker.upgrade_offsets import Positions, list_skipping_jobs, was_too_new

__all__ = ["DeadLetterConverter", "FindWritten", "StoredDeadLetter"]

FindWritten = Callable[[Header, Sequence[str]], set[str]]
"""A function that returns those of the given devices whose rows of a batch are in the table of the batch's stream."""

_BATCH_ROWS = 5000
_MAPPING_REASON_PATTERN = re.compile(rf"(?P<partial>{PARTIAL_REASON_PREFIX})?mapping (?P<name>\S+): ")
"""Matches the prefix that the mapping service gives to the reasons of its dead letters."""


class StoredDeadLetter(NamedTuple):
    """A row of `dead_letters`. `partition` and `offset` are None if the device itself rejected the input."""

    payload: bytes
    reason: str
    topic: str
    partition: int | None
    offset: int | None
    received_at_us: int
    job: str | None


class DeadLetterConverter:
    """Converts dead letters one by one, and collects the rows for one transaction in `appends`."""

    def __init__(
        self,
        jobs: Sequence[Job],
        mappings: Sequence[Mapping],
        payload_bytes_max: int,
        check: SchemaCheck,
        written: FindWritten,
        tombstones: Tombstones,
        positions: Positions,
    ) -> None:
        """Create a converter.

        `jobs` has the default job, and any other jobs whose dead letters or rows are to be processed. `check` and
        `written` query the lake. `payload_bytes_max` is the mapping service's setting.
        """
        self.appends = AppendBuffer()
        self._jobs = {job.name: job for job in jobs}
        self._mappings = mappings
        self._payload_bytes_max = payload_bytes_max
        self._check = check
        self._written = written
        self._tombstones = tombstones
        self._positions = positions
        self._column_converter = ColumnConverter()
        self._added_batches: set[tuple[str, int, int]] = set()

    def add(self, letter: StoredDeadLetter) -> int:
        """Convert `letter` and append its rows. Return the number of input rows, or 0 if none is to be written.

        Raise RejectError, and append nothing, if the dead letter still cannot be processed.
        """
        appends = AppendBuffer()
        added: set[tuple[str, int, int]] = set()
        rows = 0
        for record in self._rebuild_records(letter):
            try:
                header = parse_message_header(record.value)
                devices = [*count_child_rows(record.value)] if is_child_batch(header) else [header.device]
            except DecodeError as error:
                raise RejectError(f"it cannot be decoded: {error}") from None
            if header.kind is not Kind.BATCH:
                raise RejectError("it is a gap record, which has no rows; the gap is in the table skipped")
            failed_job = self._find_failed_job(letter, header)
            due = {device for device in devices if not is_erased(self._tombstones, device, letter.received_at_us)}
            if failed_job is None and letter.topic == LOG_BATCHES:
                due -= self._find_duplicates(header, devices)
                added |= {(device, header.epoch, header.seq_last) for device in due}
            if not due:
                continue
            accepted = _accept_rows(record if len(due) == len(devices) else _select_children(record, due))
            for job in self._list_receiving_jobs(letter, record) if failed_job is None else [failed_job]:
                result = process_deduplicated(
                    job,
                    DeduplicationResult([accepted]),
                    PhaseTimer(),
                    AppendBuffer(self._check),
                    self._tombstones,
                    converter=self._column_converter,
                )
                if result.dead_letters:
                    raise RejectError(result.appends[DEAD_LETTERS]["reason"][-1].as_py())
                appends.add(result.appends)
            rows += accepted.header.rows
        self.appends.add({table: concat_chunks(parts) for table, parts in appends.tables.items()})
        self._added_batches |= added
        return rows

    def _list_receiving_jobs(self, letter: StoredDeadLetter, record: ConsumedRecord) -> list[Job]:
        """Return the jobs for a letter that no single job rejected. Raise RejectError if one is missing."""
        if not was_too_new(letter.reason):
            return [*self._jobs.values()]
        names = list_skipping_jobs(self._positions, record.partition, record.offset)
        if missing := [name for name in names if name not in self._jobs]:
            raise RejectError(f"job {missing[0]} skipped it before the upgrade; name its file with --jobs")
        return [self._jobs[name] for name in (DEFAULT_JOB, *names)]

    def _find_duplicates(self, header: Header, devices: Sequence[str]) -> set[str]:
        """Return the devices whose rows of this batch are written. An old copy of a spool can send them again."""
        added = {device for device in devices if (device, header.epoch, header.seq_last) in self._added_batches}
        return added | self._written(header, devices)

    def _find_failed_job(self, letter: StoredDeadLetter, header: Header) -> Job | None:
        """Return the job that rejected the batch, reduced to the failed step, or None if no job has processed it.

        Raise RejectError if that job was not given or no longer has the step.
        """
        if letter.job is None:
            return None
        job = self._jobs.get(letter.job)
        step = parse_failed_step(letter.reason)
        if job is None:
            raise RejectError(f"job {letter.job} rejected it; name its file with --jobs")
        if step:
            job = job.isolate_step(step)
            if job is None:
                raise RejectError(f"step {step} of job {letter.job} rejected it, and the job has no such step now")
        elif job.is_default and header.stream in KNOWN_STREAMS:
            # The default job rejects an invalid batch of a built-in stream on behalf of all jobs.
            return None
        return job

    def _rebuild_records(self, letter: StoredDeadLetter) -> Iterator[ConsumedRecord]:
        """Yield the records that the log would have had for this dead letter. Raise RejectError if there are none."""
        if letter.partition is None or letter.offset is None:
            raise RejectError(
                f"the device itself rejected it, from {quote_value(letter.topic)}; put the corrected row into a file "
                "of its own, and give that to `edgewater agent replay`"
            )
        values = [letter.payload] if letter.topic == LOG_BATCHES else self._apply_mapping(letter)
        for value in values:
            yield ConsumedRecord(letter.partition, letter.offset, letter.received_at_us // 1000, value)

    def _apply_mapping(self, letter: StoredDeadLetter) -> Iterator[bytes]:
        """Yield the encoded batches for a third-party message, at least one for each device in it.

        Raise RejectError if the mapping is unavailable or still produces no rows.
        """
        match = _MAPPING_REASON_PATTERN.match(letter.reason)
        if match is None:
            raise RejectError(
                "a bridge rejected it when it arrived over MQTT; an agent keeps its unacknowledged batches"
            )
        mapping = next((mapping for mapping in self._mappings if mapping.name == match["name"]), None)
        if mapping is None:
            raise RejectError(f"mapping {match['name']} rejected it; name the file that has it with --config")
        precision = find_line_precision(letter.reason[match.end() :])
        items = self._decode_message(mapping, letter, precision, is_partial=bool(match["partial"]))

        position_hash = zlib.crc32(f"{letter.partition}/{letter.offset}".encode())
        epoch = new_epoch(letter.received_at_us, position_hash, 0)
        for seq, (device, rows) in enumerate(_group_into_batches(mapping, items), 1):
            yield encode_batch(
                rows.encode_body(),
                device=device,
                epoch=epoch,
                seq=seq,
                rows=len(rows),
                stream=rows.stream,
                function=mapping.function,
            )

    def _decode_message(
        self, mapping: Mapping, letter: StoredDeadLetter, precision: str, *, is_partial: bool
    ) -> list[DecodedItem]:
        """Return the items for all the values that the letter stands for. Raise RejectError if any is missing."""
        paths, payload = decode_partial_payload(letter.payload) if is_partial else (None, letter.payload)
        decoder = MessageDecoder(mapping, self._payload_bytes_max, paths)
        try:
            items = decoder.decode(letter.topic, payload, letter.received_at_us, precision)
        except DecodeError as error:
            raise RejectError(f"mapping {mapping.name}: {error}") from None

        if not items:
            raise RejectError(f"mapping {mapping.name} now produces no rows for it")
        if items[0].left_out:
            raise RejectError(f"mapping {mapping.name}: {items[0].left_out[0]}")
        if paths is not None and (count := sum(item.count_values() for item in items)) < len(paths):
            raise RejectError(f"mapping {mapping.name} now stores only {count} of its {len(paths)} values")
        return items


def _select_children(record: ConsumedRecord, children: set[str]) -> ConsumedRecord:
    try:
        return replace(record, value=split_children(record.value, children.__contains__)[True])
    except DecodeError as error:
        raise RejectError(f"it cannot be decoded: {error}") from None


def _accept_rows(record: ConsumedRecord) -> AcceptedRecord:
    header = parse_message_header(record.value)
    return AcceptedRecord(record, header, Verdict(Outcome.ACCEPTED, header.seq_first, header.seq_last))


def _group_into_batches(mapping: Mapping, items: Iterable[DecodedItem]) -> Iterator[tuple[str, BatchColumns]]:
    open_batches: dict[tuple[str, str], BatchColumns] = {}
    for item in items:
        streams = [mapping.stream] if item.readings or item.row else []
        for stream in [*streams, READINGS_TEXT] if item.texts else streams:
            key = item.device, stream
            rows = open_batches.setdefault(key, BatchColumns(mapping, stream))
            if rows.add(item, _BATCH_ROWS):
                yield item.device, open_batches.pop(key)
    for (device, _), rows in open_batches.items():
        yield device, rows
