"""What a dead letter becomes today: with the job, the mapping, or the version of Edgewater that was fixed since.

A batch of an agent goes through what did not take it: the step that failed, or, where nobody could read it, every job
that is given. A message of a third-party device goes through its mapping, and its rows through every job; their epoch
says when and where the log had the message.

**Delivery**: pure but for the jobs' own steps; the same letter gives the same rows. **Bounds**: one letter at a time,
within the wire format's limits.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from edgewater.errors import DecodeError, RejectError, quoted
from edgewater.protocol.dedup import Outcome, Verdict
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Header, Kind, decode_header, encode_batch
from stream_jobs.jobs.append_buffer import Appends, Check, joined
from stream_jobs.jobs.job import KNOWN_STREAMS, Job, failed_step
from stream_jobs.mappings.batch_rows import Rows
from stream_jobs.mappings.decode import Decoder, Item
from stream_jobs.mappings.rules import READINGS_TEXT, Mapping
from stream_jobs.worker.dead_letter_rows import DEAD_LETTERS
from stream_jobs.worker.decoding import Accepted, Deduplicated
from stream_jobs.worker.record_buffer import Record
from stream_jobs.worker.step import Phases, run_deduplicated

__all__ = ["Letter", "Replay", "Written"]

Written = Callable[[str, Header], bool]
"""(table, header) -> whether the table has rows of that batch."""

_BATCH_ROWS = 5000
_MAPPING = re.compile(r"mapping (\S+): ")
"""How `MappingService` begins a reason."""


class Letter(NamedTuple):
    """A row of `dead_letters`. `partition` and `offset` are None for what a device put aside itself."""

    payload: bytes
    reason: str
    topic: str
    partition: int | None
    offset: int | None
    received_at_us: int
    job: str | None


class Replay:
    """Dead letters, one after the other, into the tables of one transaction: `appends`."""

    def __init__(
        self, jobs: Sequence[Job], mappings: Sequence[Mapping], payload_bytes_max: int, check: Check, written: Written
    ) -> None:
        """`jobs` has the default job, and others whose letters or rows are wanted. `check` and `written` ask the lake;
        `payload_bytes_max` is the mapping's."""
        self.appends = Appends()
        self._jobs = {job.name: job for job in jobs}
        self._mappings = mappings
        self._payload_bytes_max = payload_bytes_max
        self._check = check
        self._written = written
        self._taken: set[tuple[str, int, int]] = set()

    def add(self, letter: Letter) -> int:
        """Append what `letter` becomes; how many rows of its sender that are, 0 when the lake has them already.

        RejectError: nothing is appended, and why.
        """
        appends, taken, rows = Appends(), set(), 0
        for record in self._records(letter):
            try:
                header, body = decode_header(record.value)
            except DecodeError as error:
                raise RejectError(f"nobody can read it: {error}") from None
            if header.kind is not Kind.BATCH:
                raise RejectError("it has no rows: it says which will never come, and the table skipped has that")
            failed = self._job_that_failed(letter, header)
            if failed is None and letter.topic == LOG_BATCHES:
                # An old copy of a spool sends again what may have been written before its epoch was forgotten.
                place = header.device, header.epoch, header.seq_last
                if place in self._taken or self._written(header.stream.lower(), header):
                    continue
                taken.add(place)
            accepted = Accepted(record, header, body, Verdict(Outcome.ACCEPTED, header.seq_first, header.seq_last))
            for job in self._jobs.values() if failed is None else [failed]:
                result = run_deduplicated(job, Deduplicated([accepted]), Phases(), Appends(self._check))
                if result.dead_letters:
                    raise RejectError(result.appends[DEAD_LETTERS]["reason"][-1].as_py())
                appends.add(result.appends)
            rows += header.rows
        self.appends.add({table: joined(parts) for table, parts in appends.tables.items()})
        self._taken |= taken
        return rows

    def _job_that_failed(self, letter: Letter, header: Header) -> Job | None:
        """The job that put the batch aside, with the step that failed alone; None: no job has had it. RejectError."""
        if letter.job is None:
            return None
        job, step = self._jobs.get(letter.job), failed_step(letter.reason)
        if job is None:
            raise RejectError(f"job {letter.job} put it aside; name its file with --jobs")
        if step:
            job = job.only(step)
            if job is None:
                raise RejectError(f"step {step} of job {letter.job} put it aside, and the job has no such step now")
        elif job.is_default and header.stream in KNOWN_STREAMS:
            # What every job knows is refused once, for all.
            return None
        return job

    def _records(self, letter: Letter) -> Iterator[Record]:
        """What the log would have had of it. RejectError."""
        if letter.partition is None or letter.offset is None:
            raise RejectError(
                f"its device put it aside itself, from {quoted(letter.topic)}; put the corrected row into a file "
                "of its own, and give that to `edgewater agent replay`"
            )
        values = [letter.payload] if letter.topic == LOG_BATCHES else self._mapped(letter)
        for value in values:
            yield Record(letter.partition, letter.offset, letter.received_at_us // 1000, value)

    def _mapped(self, letter: Letter) -> Iterator[bytes]:
        """The batches that a message of a third-party device becomes, one or more for each device in it.
        RejectError."""
        name = _MAPPING.match(letter.reason)
        if name is None:
            raise RejectError(
                "a bridge refused it as it came over MQTT; an agent still has what it was not told to free"
            )
        mapping = next((mapping for mapping in self._mappings if mapping.name == name[1]), None)
        if mapping is None:
            raise RejectError(f"mapping {name[1]} put it aside; name the file that has it with --config")
        try:
            items = Decoder(mapping, self._payload_bytes_max).decode(
                letter.topic, letter.payload, letter.received_at_us
            )
        except DecodeError as error:
            raise RejectError(f"mapping {mapping.name}: {error}") from None
        if not items:
            raise RejectError(f"mapping {mapping.name} makes no rows of it now")
        place = zlib.crc32(f"{letter.partition}/{letter.offset}".encode())
        epoch = new_epoch(letter.received_at_us, place, 0)
        for seq, (device, rows) in enumerate(_batches(mapping, items), 1):
            yield encode_batch(
                rows.body(),
                device=device,
                epoch=epoch,
                seq=seq,
                rows=len(rows),
                stream=rows.stream,
                function=mapping.function,
            )


def _batches(mapping: Mapping, items: Iterable[Item]) -> Iterator[tuple[str, Rows]]:
    found: dict[tuple[str, str], Rows] = {}
    for item in items:
        streams = [mapping.stream] if item.readings or item.row else []
        for stream in [*streams, READINGS_TEXT] if item.texts else streams:
            key = item.device, stream
            rows = found.setdefault(key, Rows(mapping, stream))
            if rows.add(item, _BATCH_ROWS):
                yield item.device, found.pop(key)
    for (device, _), rows in found.items():
        yield device, rows
