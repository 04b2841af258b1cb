"""Convert dead letters to rows, using the current jobs, mappings and version of Edgewater.

An agent's batch goes through the step that failed for it. If no job could read the batch, it goes through all the given
jobs. A third-party device's message goes through its mapping, and the resulting rows go through all the jobs. The epoch
of those rows is derived from the letter's time, position in the log, and content.

What a mapping still cannot store of a whole message remains as new dead letters at its position (`mapped_messages.py`).

A batch that was too new for an old release goes only to the named jobs that skipped it (`upgrade_offsets.py`).

Guarantees: the same dead letter always gives the same rows, provided that the jobs' steps are deterministic. Rows
that a device sent before it was erased are dropped.

Limits: as in a worker, a step gets the rows of many letters at once, up to about _GROUP_ROWS. A letter that fails
again is then processed alone, which gives its reason.
"""

import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

import pyarrow as pa
from msgspec.structs import replace

from edgewater.errors import DecodeError, RejectError, quote_value
from edgewater.protocol.child_batches import count_child_rows, is_child_batch, split_children
from edgewater.protocol.dead_letter_records import RecordOrigin
from edgewater.protocol.dedup import Outcome, Verdict
from edgewater.protocol.fixed_phrases import parse_failed_step, was_too_new
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Header, Kind, encode_batch, parse_message_header
from lake.devices.tombstones import Tombstones
from lake.tables.aggregate import add_minutes
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, MessageDecoder
from stream_jobs.ingest.mappings.decoding.device_owners import DeviceOwners
from stream_jobs.ingest.mappings.definition.rules import READINGS_TEXT, Mapping
from stream_jobs.ingest.mappings.enrolled_devices import Enrollment
from stream_jobs.ingest.mappings.writing.batch_rows import BatchColumns
from stream_jobs.jobs.append_buffer import AppendBuffer, SchemaCheck, concat_chunks
from stream_jobs.jobs.column_converter import ColumnConverter
from stream_jobs.jobs.default_job import earlier_steps
from stream_jobs.jobs.job import DEFAULT_JOB, KNOWN_STREAMS, Job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.positions.upgrade_offsets import Positions, list_skipping_jobs
from stream_jobs.worker.rows.dead_letter_rows import DEAD_LETTERS, build_dead_letter_rows
from stream_jobs.worker.rows.decoding import AcceptedRecord, DeduplicationResult, RejectedRecord
from stream_jobs.worker.rows.erased_devices import is_erased
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_deduplicated

from .mapped_messages import DecodedLetter, decode_letter

BatchKey = tuple[str, int, int]
"""The device, epoch and last seq of a batch."""
FindWritten = Callable[[str, set[BatchKey]], set[BatchKey]]
"""A function that returns those of the given batches whose rows are in the table of a stream."""

_BATCH_ROWS = 5000
_GROUP_ROWS = 100_000


class StoredDeadLetter(NamedTuple):
    """A row of `dead_letters`. `partition` and `offset` are None if the device itself rejected the input."""

    payload: bytes
    reason: str
    topic: str
    partition: int | None
    offset: int | None
    received_at_us: int
    job: str | None
    origin: RecordOrigin | None = None


class ConvertedLetter(NamedTuple):
    rows: int
    """The number of input rows, or 0 if none is to be written."""
    remaining: list[str]
    """The reasons of the new dead letters that keep what could not be converted."""


class _Batch(NamedTuple):
    record: ConsumedRecord
    header: Header
    devices: list[str]
    jobs: list[Job]
    may_be_written: bool
    """True for a batch that no job has processed. An old copy of a spool can send it again."""

    def get_key(self, device: str) -> BatchKey:
        return device, self.header.epoch, self.header.seq_last


class _RebuiltLetter(NamedTuple):
    number: int
    letter: StoredDeadLetter
    batches: list[_Batch]
    remaining: list[RejectedRecord]


class _StillFailingError(RejectError):
    """A job has made new dead letters. `positions` has their partitions and offsets."""

    def __init__(self, letters: pa.Table) -> None:
        super().__init__(letters["reason"][-1].as_py())
        self.positions = set(zip(letters["partition"].to_pylist(), letters["offset"].to_pylist(), strict=True))


class DeadLetterConverter:
    """Converts dead letters, and collects the rows for one transaction in `appends`."""

    def __init__(
        self,
        jobs: Sequence[Job],
        mappings: Sequence[Mapping],
        payload_bytes_max: int,
        check: SchemaCheck,
        written: FindWritten,
        tombstones: Tombstones,
        positions: Positions,
        enrollment: Enrollment | None,
        owners: DeviceOwners,
        check_stream: SchemaCheck | None = None,
    ) -> None:
        """Create a converter.

        `jobs` has the default job, and any other jobs whose dead letters or rows are to be processed. `check` and
        `written` query the lake. `payload_bytes_max` is the mapping service's setting. `check_stream` takes the place
        of `check` for the default job.
        """
        self.appends = AppendBuffer()
        self._jobs = {job.name: job for job in jobs}
        self._mappings = mappings
        self._payload_bytes_max = payload_bytes_max
        self._check = check
        self._check_stream = check_stream or check
        self._find_written = written
        self._tombstones = tombstones
        self._positions = positions
        self._enrollment = enrollment
        self._owners = owners
        self._decoders: dict[str, MessageDecoder] = {}
        self._column_converter = ColumnConverter()
        self._written: set[BatchKey] = set()
        self._isolated_steps: dict[tuple[str, str], Job | None] = {}

    def convert(self, letters: Sequence[StoredDeadLetter]) -> list[ConvertedLetter | RejectError]:
        """Append the letters' rows, and the dead letters that take their place. Return the outcome of each.

        Nothing is appended for a letter that still cannot be processed, and its outcome is the error.
        """
        outcomes: dict[int, ConvertedLetter | RejectError] = {}
        group: list[_RebuiltLetter] = []
        rows = 0
        for number, letter in enumerate(letters):
            try:
                records, remaining = self._rebuild_records(letter)
                batches = [self._describe_batch(letter, record) for record in records]
            except RejectError as error:
                outcomes[number] = error
                continue

            group.append(_RebuiltLetter(number, letter, batches, remaining))
            rows += sum(batch.header.rows for batch in batches)
            if rows >= _GROUP_ROWS:
                outcomes |= self._convert_group(group)
                group, rows = [], 0

        outcomes |= self._convert_group(group)
        return [outcomes[number] for number in range(len(letters))]

    def _describe_batch(self, letter: StoredDeadLetter, record: ConsumedRecord) -> _Batch:
        try:
            header = parse_message_header(record.value)
            devices = [*count_child_rows(record.value)] if is_child_batch(header) else [header.device]
        except DecodeError as error:
            raise RejectError(f"it cannot be decoded: {error}") from None
        if header.kind is not Kind.BATCH:
            raise RejectError("it is a gap record, which has no rows; the gap is in the table skipped")

        if (failed_job := self._find_failed_job(letter, header)) is not None:
            return _Batch(record, header, devices, [failed_job], may_be_written=False)
        jobs = self._list_receiving_jobs(letter, record)
        return _Batch(record, header, devices, jobs, may_be_written=letter.topic == LOG_BATCHES)

    def _convert_group(self, group: list[_RebuiltLetter]) -> dict[int, ConvertedLetter | RejectError]:
        """Process the letters together, except for those that fail."""
        self._note_written(batch for rebuilt in group for batch in rebuilt.batches)
        outcomes: dict[int, ConvertedLetter | RejectError] = {}
        suspects: list[_RebuiltLetter] = []
        while group:
            try:
                outcomes |= self._append(group)
                break
            except RejectError as error:
                # An error without positions, such as a conflict of types, can come from any of them.
                positions = error.positions if isinstance(error, _StillFailingError) else set()
                others = [rebuilt for rebuilt in group if _get_position(rebuilt) not in positions]
                if len(others) == len(group):
                    suspects += group
                    break
                suspects += [rebuilt for rebuilt in group if _get_position(rebuilt) in positions]
                group = others

        for rebuilt in sorted(suspects, key=lambda rebuilt: rebuilt.number):
            try:
                outcomes |= self._append([rebuilt])
            except RejectError as error:
                outcomes[rebuilt.number] = error
        return outcomes

    def _note_written(self, batches: Iterable[_Batch]) -> None:
        keys_by_stream = defaultdict[str, set[BatchKey]](set)
        for batch in batches:
            if batch.may_be_written:
                keys_by_stream[batch.header.stream].update(map(batch.get_key, batch.devices))
        for stream, keys in keys_by_stream.items():
            self._written |= self._find_written(stream, keys)

    def _append(self, group: Sequence[_RebuiltLetter]) -> dict[int, ConvertedLetter]:
        """Append the rows of all the letters. Raise RejectError, and append nothing, if one of them fails."""
        converted = {}
        added: set[BatchKey] = set()
        records_by_job = defaultdict[Job, list[AcceptedRecord]](list)
        for number, letter, batches, remaining in group:
            rows = 0
            for batch in batches:
                if (accepted := self._select_due_rows(letter, batch, added)) is not None:
                    rows += accepted.header.rows
                    for job in batch.jobs:
                        records_by_job[job].append(accepted)
            converted[number] = ConvertedLetter(rows, [rejected.reason for rejected in remaining])

        appends = AppendBuffer()
        for job, records in records_by_job.items():
            appends.add(self._run_job(job, records))
        if remaining := [rejected for rebuilt in group for rejected in rebuilt.remaining]:
            appends.add({DEAD_LETTERS: build_dead_letter_rows(remaining)})

        self.appends.add({table: concat_chunks(parts) for table, parts in appends.tables.items()})
        self._written |= added
        return converted

    def _select_due_rows(self, letter: StoredDeadLetter, batch: _Batch, added: set[BatchKey]) -> AcceptedRecord | None:
        """Return the batch without the rows that are erased, written or `added`, and note it in `added`."""
        due = {device for device in batch.devices if not is_erased(self._tombstones, device, letter.received_at_us)}
        if batch.may_be_written:
            keys = set(map(batch.get_key, due)) - self._written - added
            added |= keys
            due = {device for device, _, _ in keys}
        if not due:
            return None
        return _accept_rows(batch.record if len(due) == len(batch.devices) else _select_children(batch.record, due))

    def _run_job(self, job: Job, records: list[AcceptedRecord]) -> dict[str, pa.Table]:
        result = process_deduplicated(
            job,
            DeduplicationResult(records),
            PhaseTimer(),
            AppendBuffer(self._check_stream if job.is_default else self._check),
            self._tombstones,
            converter=self._column_converter,
        )
        if result.dead_letters:
            raise _StillFailingError(result.appends[DEAD_LETTERS])
        is_earlier_step = any(step in earlier_steps.steps for step in job.steps)
        return result.appends if is_earlier_step else dict(add_minutes(result.appends))

    def _list_receiving_jobs(self, letter: StoredDeadLetter, record: ConsumedRecord) -> list[Job]:
        """Return the jobs for a letter that no single job rejected. Raise RejectError if one is missing."""
        if not was_too_new(letter.reason):
            return [*self._jobs.values()]
        names = list_skipping_jobs(self._positions, record.partition, record.offset)
        if missing := [name for name in names if name not in self._jobs]:
            raise RejectError(f"job {missing[0]} skipped it before the upgrade; name its file with --jobs")
        return [self._jobs[name] for name in (DEFAULT_JOB, *names)]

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
            if (letter.job, step) not in self._isolated_steps:
                earlier = earlier_steps.isolate_step(step) if job.is_default else None
                self._isolated_steps[letter.job, step] = job.isolate_step(step) or earlier
            job = self._isolated_steps[letter.job, step]
            if job is None:
                raise RejectError(f"step {step} of job {letter.job} rejected it, and the job has no such step now")
        elif job.is_default and header.stream in KNOWN_STREAMS:
            # The default job rejects an invalid batch of a built-in stream on behalf of all jobs.
            return None
        return job

    def _rebuild_records(self, letter: StoredDeadLetter) -> tuple[Iterable[ConsumedRecord], list[RejectedRecord]]:
        """Return the records that the log would have had for this dead letter, and the parts that still have none.

        Raise RejectError if there are no records.
        """
        if letter.partition is None or letter.offset is None:
            raise RejectError(
                f"the device itself rejected it, from {quote_value(letter.topic)}; put the corrected row into a file "
                "of its own, and give that to `edgewater agent replay`"
            )
        record = ConsumedRecord(letter.partition, letter.offset, letter.received_at_us // 1000, letter.payload)
        if letter.topic == LOG_BATCHES:
            return [record], []

        decoded = decode_letter(
            self._mappings,
            self._payload_bytes_max,
            topic=letter.topic,
            payload=letter.payload,
            reason=letter.reason,
            received_us=letter.received_at_us,
            enrollment=self._enrollment,
            owners=self._owners,
            origin=letter.origin,
            earlier_decoders=self._decoders,
        )
        remaining = [
            RejectedRecord(record, reason, None, topic=letter.topic, payload=payload, origin=letter.origin)
            for payload, reason in decoded.remaining
        ]
        return (replace(record, value=batch) for batch in _encode_batches(letter, decoded)), remaining


def _get_position(rebuilt: _RebuiltLetter) -> tuple[int | None, int | None]:
    return rebuilt.letter.partition, rebuilt.letter.offset


def _encode_batches(letter: StoredDeadLetter, decoded: DecodedLetter) -> Iterator[bytes]:
    """Yield the batches for a third-party message, at least one for each device in it."""
    # The letters that remain of another have its position, but not its payload and reason.
    identity = f"{letter.partition}/{letter.offset}/{letter.reason}".encode()
    epoch = new_epoch(letter.received_at_us, zlib.crc32(letter.payload, zlib.crc32(identity)), 0)
    for seq, (device, rows) in enumerate(_group_into_batches(decoded.mapping, decoded.items), 1):
        yield encode_batch(
            rows.encode_body(),
            device=device,
            epoch=epoch,
            seq=seq,
            rows=len(rows),
            stream=rows.stream,
            function=decoded.mapping.function,
        )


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
