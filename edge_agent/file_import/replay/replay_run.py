"""Run one `edgewater agent replay`: send a file's rows to the log, resuming where an earlier run stopped.

    1. Open the file and the spool of --device, look up the stored positions and detect the format.
    2. With --again, start a new round (a repetition of the whole file) if the last one has finished.
    3. Add the rows after the positions to the backlog as they become due, and let the dispatcher send them.
    4. Wait until all senders are drained, and record that the round has finished.

With a device column, each device has its own position. The file is read from the beginning, and rows at or before their
device's position are skipped. Unreadable rows become dead letters of --device.

Limits: a file can have DEVICES_MAX devices besides those that send at once. With --speed, all must send at once.
"""

from __future__ import annotations

import contextlib
import itertools
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec

from edge_agent.file_import.device_senders import DeviceSender, DeviceSenderPool
from edge_agent.file_import.dispatcher import OPEN_SENDERS_MAX, Dispatcher
from edge_agent.file_import.progress_bar import ProgressBar
from edge_agent.settings import AgentSettings
from edgewater.errors import EdgewaterError, StopError
from edgewater.file_formats import FileOptions, Plan, RejectedRow
from edgewater.file_formats.reading.local_times import parse_timezone
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from .replay_backlog import READINGS_FULL, DeviceBacklog, ReplayBacklog
from .replay_file import ReplayFile, ReplayRow, RowBlock, format_names
from .replay_plan import find_sent_rows, plan_resumed_replay
from .replay_position import PREFIX, PrefixMatch, options_prefix
from .replay_speed import ReplayThrottle
from .replay_state import ReplayState

DEVICES_MAX = 4096
_FLUSH_INTERVAL_S = 0.2
_ANSWER_OPTIONS = ("date_order", "decimal", "encoding", "missing", "repeated_hour")
"""The options that can become necessary after a part of the file was sent."""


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

    def list_prefixes_without_answers(self) -> list[str]:
        """Return the prefixes that this command had before options were added to it that answer a question."""
        defaults = [(name, getattr(FileOptions(), name)) for name in _ANSWER_OPTIONS if getattr(self.others, name)]
        return [
            replace(self, others=msgspec.structs.replace(self.others, **dict(omitted))).prefix
            for count in range(1, len(defaults) + 1)
            for omitted in itertools.combinations(defaults, count)
        ]

    def format_options(self, columns: tuple[str, ...], match: PrefixMatch | None) -> FileOptions:
        """Return the user's format options, restricted to `columns`. A file that was sent keeps its encoding."""
        earlier = match.remembered.plan if match else None
        return msgspec.structs.replace(
            self.others,
            encoding=self.others.encoding or (earlier.table.encoding if earlier else ""),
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
        self.progress = ProgressBar(self._file.name, 0, clock)
        self._throttle = ReplayThrottle(options.speed, clock)
        self._devices_in_file: set[str] = set()

    def run(self) -> ReplayResult:
        """Send the file and return once everything is durable in the log. Raise StopError on failure."""
        try:
            self._resume()
            rows_per_block = 1 if self._throttle.limited else max(1, READINGS_FULL // len(self._columns))
            for block in self._file.read_blocks(rows_per_block):
                self._send_block(block)
            self._dispatcher.drain()
            self._finish()
        except KeyboardInterrupt:
            # The process is about to exit, and closing connections could block on a slow network.
            raise
        except BaseException:
            self._senders.close_all()
            raise
        finally:
            self.progress.clear()
        return self.result

    def _resume(self) -> None:
        """Lock the spool of `--device`, and find out what earlier runs have sent of the file."""
        options = self._options
        sender = self._senders.open(options.device)
        self._state = ReplayState(options.directory, options.device, sender.spool.properties(PREFIX))
        if options.device_column:
            self._state.load_other_devices()
        match = self._find_earlier_replay()
        plan = self._select_columns(match)
        self._backlog = ReplayBacklog(self._file, self._state, plan, self._clock)
        self._backlog.reconcile(sender)
        self._dispatcher = Dispatcher(self._senders, self._backlog)
        self._dispatcher.progress = self.progress
        self._default_device = self._add_device(options.device)
        if self._file.has_line_grown(self._default_device.position.sent):
            # The row that an earlier run read from this line may have been truncated.
            reason = "the line goes on behind what was sent as its end before"
            self._add_dead_letter(RejectedRow(self._default_device.sent_line, "", reason))
        if options.again and match is not None:
            self._start_next_round(sender)
        sender.send_leftovers()

    def _find_earlier_replay(self) -> PrefixMatch | None:
        """Find the file under these options, or under fewer with which its sent rows gave the same readings."""
        options = self._options
        if match := self._state.find(self._file, options.prefix):
            return match
        for prefix in options.list_prefixes_without_answers():
            match = self._state.find(self._file, prefix)
            if match is not None and match.remembered.plan is not None:
                file_options = options.format_options(options.columns, match)
                plan = self._file.plan(file_options, options.format, find_sent_rows(self._file, match))
                indexes = {column.index for column in match.remembered.plan.columns}
                plan = msgspec.structs.replace(
                    plan, columns=tuple(column for column in plan.columns if column.index in indexes)
                )
                if self._file.gives_same_readings(match.remembered.plan, plan, match.end[0]):
                    return match
                self.progress.print_line("note: this file was sent before with other options, and is sent again whole")
        return self._state.find(self._file, options.prefix)

    def _select_columns(self, match: PrefixMatch | None) -> Plan:
        """Plan the file, and print which columns are sent."""
        options = self._options
        if match is None or (options.again and self._state.is_round_finished()):
            plan = self._file.plan(options.format_options(options.columns, match), options.format)
        elif options.again:
            file_options = options.format_options(match.remembered.columns, match)
            plan = self._file.plan(file_options, options.format, find_sent_rows(self._file, match))
        else:
            file_options = options.format_options(options.columns, match)
            plan = plan_resumed_replay(self._file, file_options, options.format, match)
            self._file.use_plan(plan)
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
        return plan

    def _start_next_round(self, sender: DeviceSender) -> None:
        """Start the next round if the last one has finished. Otherwise the last one is resumed."""
        position = self._default_device.position
        if not position.finished:
            self.progress.print_line("--again: the last replay of this file did not finish; resuming it first")
            return
        self._state.round += 1
        properties = position.begin_round(self._clock.time_us())
        sender.spool.write_properties(properties)
        self._state.record_write(sender.device, properties)
        self._default_device.sent_line = 0
        self.result.found_sent = False
        crash_point("replay.again")

    def _send_block(self, block: RowBlock) -> None:
        """Add the rows of a block that no earlier run has sent to the backlog, once they are due."""
        new_rows = [row for row in block.rows if row.line > self._find_device(row).sent_line]
        if self._throttle.limited and new_rows:
            self._wait_until_due(max(self._throttle.due_s(row.ts_us) for row in new_rows))
        for rejected in block.bad:
            if rejected.row > self._default_device.sent_line:
                self._add_dead_letter(rejected)
        for row in new_rows:
            self.result.readings += self._backlog.add_row(row.device or self._options.device, row)
        self._backlog.line = block.line
        self.result.rows += len(new_rows)
        self.progress.rows = self.result.rows
        self.progress.end = block.row
        self._dispatcher.wait_for_room()

    def _find_device(self, row: ReplayRow) -> DeviceBacklog:
        device = row.device or self._options.device
        self._devices_in_file.add(device)
        return self._backlog.devices.get(device) or self._add_device(device)

    def _add_device(self, device: str) -> DeviceBacklog:
        options = self._options
        if self._throttle.limited and len(self._backlog.devices) >= OPEN_SENDERS_MAX:
            raise StopError(
                f"more than {OPEN_SENDERS_MAX} devices in {options.file}, which --speed {options.speed:g} would "
                "have to send concurrently; use --speed max, or split the file"
            )
        if len(self._backlog.devices) >= OPEN_SENDERS_MAX + DEVICES_MAX:
            raise StopError(
                f"more than {DEVICES_MAX} devices in {options.file}; is --device-column {options.device_column} "
                "the right column? Split the file if it is"
            )
        added = self._backlog.add_device(device)
        self.result.found_sent |= added.sent_line > 0
        return added

    def _add_dead_letter(self, rejected: RejectedRow) -> None:
        self.progress.report_unreadable_row(f"{self._file.name}:{rejected.row}", rejected.reason)
        self._backlog.add_dead_letter(self._options.device, rejected)
        self.result.dead_letters += 1

    def _wait_until_due(self, due_s: float) -> None:
        """Wait until the monotonic time `due_s`. The rows collected so far are sent meanwhile."""
        flush = due_s - self._clock.monotonic_s() > _FLUSH_INTERVAL_S or self._throttle.flush_due(_FLUSH_INTERVAL_S)
        self._dispatcher.wait_until(lambda: self._clock.monotonic_s() >= due_s, flush=flush)

    def _finish(self) -> None:
        """Close the senders, and record that the round has finished.

        Only `--again` reads this flag. If it cannot be written, the worst outcome is that the next `--again` sends
        nothing.
        """
        self.result.devices = len(self._devices_in_file)
        self.result.leftover_batches = self._backlog.leftover_batches
        end = self._file.position_after(self._backlog.line)
        self._senders.close_all()
        crash_point("replay.finished")
        properties = self._default_device.position.finish(end, self._clock.time_us())
        with contextlib.suppress(EdgewaterError):
            self._senders.write_properties(self._options.device, properties)
