"""Run one `edgewater agent replay`: send a file's rows to the log, resuming where an earlier run stopped.

    1. Open the file and the spool of --device, look up the stored positions and detect the format.
    2. With --again, start a new round (a repetition of the whole file) if the last one has finished.
    3. Read the rows after the positions, group them by device and submit full chunks.
    4. Wait until all senders are drained, and record that the round has finished.

With a device column, each device has its own sender and its own position. The file is read from the beginning, and rows
at or before their device's position are skipped. Devices beyond OPEN_SENDERS_MAX wait for another pass over the file.
Unreadable rows become dead letters of --device.

Guarantees: a row is spooled in the same transaction as the position after it, so after a crash at any point the next
run sends exactly the remaining rows.

Limits: OPEN_SENDERS_MAX devices send at once, and a file can have DEVICES_MAX devices.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from edge_agent.settings import AgentSettings
from edgewater.errors import EdgewaterError, StopError
from edgewater.file_formats import FileOptions, RejectedRow
from edgewater.file_formats.timestamp_parser import parse_timezone
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from .device_senders import DeviceSender, DeviceSenderPool
from .progress_bar import ProgressBar
from .replay_batcher import READINGS_FULL, ReplayBatcher, to_storable_text
from .replay_file import ReplayFile, RowBlock, format_names
from .replay_position import PREFIX, PrefixMatch, options_prefix
from .replay_speed import ReplayThrottle
from .replay_state import ReplayState

__all__ = ["OPEN_SENDERS_MAX", "Replay", "ReplayOptions", "ReplayResult"]

OPEN_SENDERS_MAX = 64
DEVICES_MAX = 4096
_FILE_NAME_CHARACTERS_MAX = 100
_FLUSH_INTERVAL_S = 0.2


@dataclass(frozen=True, kw_only=True)
class ReplayOptions:
    """The validated command line. `speed` is infinite for `max`. `device` gets the rows that name no device."""

    file: str
    device: str
    time: str
    device_column: str = ""
    columns: tuple[str, ...] = ()
    format: str = ""
    delimiter: str = ""
    time_unit: str = "auto"
    timezone: str = ""
    others: FileOptions = field(default_factory=FileOptions)
    """Further format options, such as the decimal separator."""
    speed: float = float("inf")
    again: bool = False
    directory: Path
    timeout_s: float = 30.0

    @property
    def prefix(self) -> str:
        """The prefix of the position properties' names. It is a hash of all options that affect the resulting rows."""
        names = {
            "time": self.time,
            "device_column": self.device_column,
            "columns": self.columns,
            "format": self.format,
            "delimiter": self.delimiter,
            "time_unit": self.time_unit,
            "timezone": self.timezone or "UTC",
        }
        others = {name: value for name, value in msgspec.structs.asdict(self.others).items() if value}
        return options_prefix({**names, **others})

    def format_options(self, columns: tuple[str, ...]) -> FileOptions:
        """Return the format options that the user specified, restricted to `columns`."""
        return msgspec.structs.replace(
            self.others,
            time=(self.time,),
            device_column=self.device_column,
            columns=columns,
            delimiter=self.delimiter,
            time_unit="" if self.time_unit == "auto" else self.time_unit,
            timezone=self.timezone,
        )


@dataclass(slots=True)
class ReplayResult:
    """The counts of one run.

    `found_sent` is true if an earlier run sent the file or its beginning. `leftover_batches` counts the batches that
    earlier runs left in the spools.
    """

    rows: int = 0
    readings: int = 0
    dead_letters: int = 0
    devices: int = 0
    leftover_batches: int = 0
    found_sent: bool = False


class Replay:
    """One replay of a file. Call `run` from the main thread."""

    def __init__(
        self, options: ReplayOptions, settings: AgentSettings, clock: Clock, lanes: DeviceSenderPool | None = None
    ) -> None:
        """Raise StopError if the options or the file are invalid. Tests can pass a fake sender pool as `lanes`."""
        self._options = options
        self._clock = clock
        self.result = ReplayResult()
        parse_timezone(options.timezone)
        self._senders = lanes or DeviceSenderPool(options.directory, settings, options.timeout_s, clock)
        self._file = ReplayFile(options.file)
        # Tables can store only valid UTF-8, and a file name may not be.
        self._file_name = (
            Path(options.file).name[-_FILE_NAME_CHARACTERS_MAX:].encode("utf-8", "backslashreplace").decode()
        )
        self.progress = ProgressBar(Path(options.file).name, 0, clock)
        self._throttle = ReplayThrottle(options.speed, clock)
        self._processed_line = 0
        """The line (or row) up to which this pass has processed all rows."""

    def run(self) -> ReplayResult:
        """Send the file and return once everything is durable in the log. Raise StopError on failure."""
        try:
            self._default_sender = self._senders.open(self._options.device)
            self._state = self._load_state()
            match = self._state.find(self._file)
            self._select_columns(match)
            self._restore_position(self._default_sender)
            self._report_extended_line()
            if self._options.again:
                self._start_next_round(match)
            if not self._default_sender.spool.drained:
                self._default_sender.start()
            self._run_passes()
            self._finish()
        except KeyboardInterrupt:
            # The process is about to exit, and closing connections could block on a slow network.
            self.progress.clear()
            raise
        except BaseException:
            self._close()
            raise
        self._close()
        return self.result

    def _close(self) -> None:
        self.progress.clear()
        for sender in self._senders.open_senders():
            self._senders.close(sender)

    def _load_state(self) -> ReplayState:
        options = self._options
        properties = self._default_sender.spool.properties(PREFIX)
        state = ReplayState(options.directory, options.prefix, options.device, properties)
        if options.device_column:
            state.load_other_devices()
        return state

    def _select_columns(self, match: PrefixMatch | None) -> None:
        """Select the columns to send. A file that was replayed before keeps its columns, whatever was added since."""
        requested = self._options.columns if match is None else match.remembered.columns
        plan = self._file.plan(self._options.format_options(requested), self._options.format)
        self._columns = tuple(column.name for column in plan.columns)
        self.progress.size = plan.row_count
        text = f"readings: {format_names(self._columns)}"
        used_indexes = {*plan.time.indexes, plan.device_index, *(column.index for column in plan.columns)}
        left_out = [name or "(no name)" for index, name in enumerate(plan.header) if index not in used_indexes]
        if left_out:
            text += f"; left out (not numeric, or not selected): {format_names(left_out)}"
        self.progress.print_line(text)
        for note in plan.notes:
            self.progress.print_line(f"note: {note}")

    def _restore_position(self, sender: DeviceSender) -> None:
        """Give a device's sender its position in the file and an empty batcher."""
        position = self._state.position(sender.device, self._columns)
        sender.position = position
        sender.sent_line = self._file.line_at(position.sent)
        sender.batcher = ReplayBatcher(self._columns)
        self.result.found_sent |= sender.sent_line > 0
        self.result.leftover_batches += sender.spool.batches

    def _report_extended_line(self) -> None:
        """Add a dead letter if the last line of an earlier run has since grown, because its row may have been
        truncated.
        """
        position = self._default_sender.position
        if position is not None and self._file.has_line_grown(position.sent):
            reason = "the line goes on behind what was sent as its end before"
            self._add_dead_letter(RejectedRow(self._default_sender.sent_line, "", reason))

    def _start_next_round(self, match: PrefixMatch | None) -> None:
        """Start the next round if the last one has finished. Otherwise the last one is resumed."""
        position = self._default_sender.position
        if match is None or position is None:
            return
        if not position.finished:
            self.progress.print_line("--again: the last replay of this file did not finish; resuming it first")
            return
        self._state.round += 1
        self._default_sender.spool.write_properties(position.begin_round(self._clock.time_us()))
        self._default_sender.sent_line = 0
        self.result.found_sent = False
        crash_point("replay.again")

    def _run_passes(self) -> None:
        done: set[str] = set()
        while True:
            has_more_devices = self._run_pass(done)
            for sender in self._senders.open_senders():
                self._flush(sender)
            self._senders.wait_until(
                lambda: all(sender.drained for sender in self._senders.open_senders()), self._update_progress
            )
            if not has_more_devices:
                return
            for sender in self._senders.open_senders():
                done.add(sender.device)
                self._senders.close(sender)
            self.progress.print_line(f"{len(done)} devices done; the others follow in the next pass over the file")

    def _run_pass(self, done: set[str]) -> bool:
        """Read the file once, skipping the devices in `done`. Return True if some devices need another pass."""
        is_first_pass = not done
        deferred: set[str] = set()
        self._processed_line = 0
        for block in self._file.read_blocks(
            1 if self._throttle.limited else max(1, READINGS_FULL // len(self._columns))
        ):
            if is_first_pass:
                self._dead_letter_rejected_rows(block)
            for row in block.rows:
                sender = self._senders.find(row.device) if row.device else self._default_sender
                if sender is None and row.device not in done and row.device not in deferred:
                    sender = self._open_sender_or_defer(row.device, done, deferred)
                if sender is not None and not sender.seen:
                    sender.seen = True
                    self.result.devices += 1
                if sender is None or row.line <= sender.sent_line:
                    continue
                self._wait_until_due(row.ts_us)
                assert sender.batcher is not None, "the position was restored"
                self.result.readings += sender.batcher.add(row.ts_us, row.values)
                self.result.rows += 1
            self._processed_line = block.line
            self.progress.end = block.row
            for sender in self._senders.open_senders():
                if sender.batcher is not None and sender.batcher.full:
                    self._flush(sender)
            self._senders.check()
            self._update_progress()
        return bool(deferred)

    def _open_sender_or_defer(self, device: str, done: set[str], deferred: set[str]) -> DeviceSender | None:
        if len(self._senders.open_senders()) < OPEN_SENDERS_MAX:
            sender = self._senders.open(device)
            if not self._state.is_unchanged(device, sender.spool.properties(PREFIX)):
                raise StopError(
                    f"another replay has just used device {device}; run this one again when it has finished"
                )
            self._restore_position(sender)
            if not sender.spool.drained:
                sender.start()
            return sender
        if self._throttle.limited:
            raise StopError(
                f"more than {OPEN_SENDERS_MAX} devices in {self._options.file}, "
                f"which --speed {self._options.speed:g} would "
                "have to send concurrently; use --speed max, or split the file"
            )
        if len(done) + len(deferred) >= DEVICES_MAX:
            raise StopError(
                f"more than {DEVICES_MAX} devices in {self._options.file}; is --device-column "
                f"{self._options.device_column} the right column? Split the file if it is"
            )
        deferred.add(device)
        return None

    def _dead_letter_rejected_rows(self, block: RowBlock) -> None:
        """Add a dead letter for each rejected row that an earlier run has not sent."""
        for rejected in block.bad:
            if rejected.row > self._default_sender.sent_line:
                self._add_dead_letter(rejected)

    def _add_dead_letter(self, rejected: RejectedRow) -> None:
        location = f"{self._file_name}:{rejected.row}"
        self.progress.report_unreadable_row(location, rejected.reason)
        assert self._default_sender.batcher is not None, "the position was restored"
        self._default_sender.batcher.add_dead_letter(
            self._clock.time_us(), to_storable_text(rejected.text), rejected.reason, location
        )
        self.result.dead_letters += 1

    def _flush(self, sender: DeviceSender) -> None:
        """Submit the collected rows together with the position after the last processed row."""
        batcher = sender.batcher
        position = sender.position
        if not batcher or position is None:
            return
        sent, digest = self._file.position_after(self._processed_line)
        self._wait(lambda: not sender.in_flight)
        sender.submit(batcher.pop_batches(), position.properties(sent, digest, self._clock.time_us()))

    def _wait_until_due(self, ts_us: int) -> None:
        """With --speed, wait until a row with this timestamp is due. Rows collected so far are sent meanwhile."""
        if not self._throttle.limited:
            return
        due_s = self._throttle.due_s(ts_us)
        if due_s - self._clock.monotonic_s() > _FLUSH_INTERVAL_S or self._throttle.flush_due(_FLUSH_INTERVAL_S):
            for sender in self._senders.open_senders():
                self._flush(sender)
        self._wait(lambda: self._clock.monotonic_s() >= due_s)

    def _finish(self) -> None:
        """Record that the round has finished.

        Only `--again` reads this flag. If it cannot be written, the worst outcome is that the next `--again` sends
        nothing.
        """
        position = self._default_sender.position
        end = self._file.position_after(self._processed_line)
        for sender in self._senders.open_senders():
            self._senders.close(sender)
        crash_point("replay.finished")
        if position is not None:
            with contextlib.suppress(EdgewaterError):
                self._senders.write_properties(self._options.device, position.finish(end, self._clock.time_us()))

    def _wait(self, condition: Callable[[], bool]) -> None:
        if not condition():
            self._senders.wait_until(condition, self._update_progress)

    def _update_progress(self) -> None:
        self.progress.rows = self.result.rows
        self.progress.tick(lambda: (self._senders.pending_batches, self._senders.describe_problem()))
