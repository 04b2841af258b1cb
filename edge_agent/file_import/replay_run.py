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
from edgewater.file_formats import Options, Rejected
from edgewater.file_formats.timestamp_parser import zone_of
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from .device_senders import Lane, Lanes
from .progress_bar import Progress
from .replay_batcher import READINGS_FULL, Gathering, shown
from .replay_file import Part, ReplayFile, listed
from .replay_position import PREFIX, Match, options_prefix
from .replay_speed import Pace
from .replay_state import Memory

__all__ = ["LANES_MAX", "Replay", "ReplayOptions", "Result"]

LANES_MAX = 64
DEVICES_MAX = 4096
_PLACE_CHARACTERS = 100
_FLUSH_S = 0.2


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
    others: Options = field(default_factory=Options)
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

    def reading(self, columns: tuple[str, ...]) -> Options:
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
class Result:
    """The counts of one run.

    `found_sent` is true if an earlier run sent the file or its beginning. `leftover_batches` counts the batches that
    earlier runs left in the spools.
    """

    rows: int = 0
    readings: int = 0
    dead_letters: int = 0
    devices: int = 0
    batches_waited: int = 0
    found_sent: bool = False


class Replay:
    """One replay of a file. Call `run` from the main thread."""

    def __init__(
        self, options: ReplayOptions, settings: AgentSettings, clock: Clock, lanes: Lanes | None = None
    ) -> None:
        """Raise StopError if the options or the file are invalid. Tests can pass a fake sender pool as `lanes`."""
        self._options = options
        self._clock = clock
        self.result = Result()
        zone_of(options.timezone)
        self._lanes = lanes or Lanes(options.directory, settings, options.timeout_s, clock)
        self._file = ReplayFile(options.file)
        # Tables can store only valid UTF-8, and a file name may not be.
        self._place = Path(options.file).name[-_PLACE_CHARACTERS:].encode("utf-8", "backslashreplace").decode()
        self.progress = Progress(Path(options.file).name, 0, clock)
        self._pace = Pace(options.speed, clock)
        self._handled = 0
        """The line (or row) up to which this pass has processed all rows."""

    def run(self) -> Result:
        """Send the file and return once everything is durable in the log. Raise StopError on failure."""
        try:
            self._home = self._lanes.open(self._options.device)
            self._memory = self._remembered()
            match = self._memory.find(self._file)
            self._choose(match)
            self._join(self._home)
            self._tell_of_a_grown_line()
            if self._options.again:
                self._again(match)
            if not self._home.spool.drained:
                self._home.start()
            self._passes()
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
        for sender in self._lanes.all():
            self._lanes.close(sender)

    def _remembered(self) -> Memory:
        options = self._options
        properties = self._home.spool.properties(PREFIX)
        state = Memory(options.directory, options.prefix, options.device, properties)
        if options.device_column:
            state.read_others()
        return state

    def _choose(self, match: Match | None) -> None:
        """Select the columns to send. A file that was replayed before keeps its columns, whatever was added since."""
        requested = self._options.columns if match is None else match.remembered.columns
        plan = self._file.plan(self._options.reading(requested), self._options.format)
        self._columns = tuple(column.name for column in plan.columns)
        self.progress.size = plan.row_count
        text = f"readings: {listed(self._columns)}"
        used_indexes = {*plan.time.indexes, plan.device_index, *(column.index for column in plan.columns)}
        left_out = [name or "(no name)" for index, name in enumerate(plan.header) if index not in used_indexes]
        if left_out:
            text += f"; left out (not numeric, or not selected): {listed(left_out)}"
        self.progress.say(text)
        for note in plan.notes:
            self.progress.say(f"note: {note}")

    def _join(self, sender: Lane) -> None:
        """Give a device's sender its position in the file and an empty batcher."""
        position = self._memory.position(sender.device, self._columns)
        sender.position = position
        sender.sent = self._file.line_of(position.sent)
        sender.gathering = Gathering(self._columns)
        self.result.found_sent |= sender.sent > 0
        self.result.batches_waited += sender.spool.batches

    def _tell_of_a_grown_line(self) -> None:
        """Add a dead letter if the last line of an earlier run has since grown, because its row may have been
        truncated.
        """
        position = self._home.position
        if position is not None and self._file.goes_on(position.sent):
            reason = "the line goes on behind what was sent as its end before"
            self._add_letter(Rejected(self._home.sent, "", reason))

    def _again(self, match: Match | None) -> None:
        """Start the next round if the last one has finished. Otherwise the last one is resumed."""
        position = self._home.position
        if match is None or position is None:
            return
        if not position.finished:
            self.progress.say("--again: the last replay of this file did not finish; resuming it first")
            return
        self._memory.round += 1
        self._home.spool.write_properties(position.begin_round(self._clock.time_us()))
        self._home.sent = 0
        self.result.found_sent = False
        crash_point("replay.again")

    def _passes(self) -> None:
        done: set[str] = set()
        while True:
            has_more_devices = self._one_pass(done)
            for sender in self._lanes.all():
                self._flush(sender)
            self._lanes.wait_until(lambda: all(sender.drained for sender in self._lanes.all()), self._tick)
            if not has_more_devices:
                return
            for sender in self._lanes.all():
                done.add(sender.device)
                self._lanes.close(sender)
            self.progress.say(f"{len(done)} devices done; the others follow in the next pass over the file")

    def _one_pass(self, done: set[str]) -> bool:
        """Read the file once, skipping the devices in `done`. Return True if some devices need another pass."""
        is_first_pass = not done
        deferred: set[str] = set()
        self._handled = 0
        for block in self._file.parts(1 if self._pace.limited else max(1, READINGS_FULL // len(self._columns))):
            if is_first_pass:
                self._put_aside(block)
            for row in block.rows:
                sender = self._lanes.find(row.device) if row.device else self._home
                if sender is None and row.device not in done and row.device not in deferred:
                    sender = self._new_lane(row.device, done, deferred)
                if sender is not None and not sender.seen:
                    sender.seen = True
                    self.result.devices += 1
                if sender is None or row.line <= sender.sent:
                    continue
                self._pace_to(row.ts_us)
                assert sender.gathering is not None, "the position was restored"
                self.result.readings += sender.gathering.add(row.ts_us, row.values)
                self.result.rows += 1
            self._handled = block.line
            self.progress.end = block.row
            for sender in self._lanes.all():
                if sender.gathering is not None and sender.gathering.full:
                    self._flush(sender)
            self._lanes.check()
            self._tick()
        return bool(deferred)

    def _new_lane(self, device: str, done: set[str], deferred: set[str]) -> Lane | None:
        if len(self._lanes.all()) < LANES_MAX:
            sender = self._lanes.open(device)
            if not self._memory.unchanged(device, sender.spool.properties(PREFIX)):
                raise StopError(
                    f"another replay has just used device {device}; run this one again when it has finished"
                )
            self._join(sender)
            if not sender.spool.drained:
                sender.start()
            return sender
        if self._pace.limited:
            raise StopError(
                f"more than {LANES_MAX} devices in {self._options.file}, which --speed {self._options.speed:g} would "
                "have to send concurrently; use --speed max, or split the file"
            )
        if len(done) + len(deferred) >= DEVICES_MAX:
            raise StopError(
                f"more than {DEVICES_MAX} devices in {self._options.file}; is --device-column "
                f"{self._options.device_column} the right column? Split the file if it is"
            )
        deferred.add(device)
        return None

    def _put_aside(self, block: Part) -> None:
        """Add a dead letter for each rejected row that an earlier run has not sent."""
        for rejected in block.bad:
            if rejected.row > self._home.sent:
                self._add_letter(rejected)

    def _add_letter(self, rejected: Rejected) -> None:
        location = f"{self._place}:{rejected.row}"
        self.progress.put_aside(location, rejected.reason)
        assert self._home.gathering is not None, "the position was restored"
        self._home.gathering.put_aside(self._clock.time_us(), shown(rejected.text), rejected.reason, location)
        self.result.dead_letters += 1

    def _flush(self, sender: Lane) -> None:
        """Submit the collected rows together with the position after the last processed row."""
        batcher = sender.gathering
        position = sender.position
        if not batcher or position is None:
            return
        sent, digest = self._file.position_of(self._handled)
        self._wait(lambda: not sender.under_way)
        sender.submit(batcher.take(), position.properties(sent, digest, self._clock.time_us()))

    def _pace_to(self, ts_us: int) -> None:
        """With --speed, wait until a row with this timestamp is due. Rows collected so far are sent meanwhile."""
        if not self._pace.limited:
            return
        due_s = self._pace.due_s(ts_us)
        if due_s - self._clock.monotonic_s() > _FLUSH_S or self._pace.flush_due(_FLUSH_S):
            for sender in self._lanes.all():
                self._flush(sender)
        self._wait(lambda: self._clock.monotonic_s() >= due_s)

    def _finish(self) -> None:
        """Record that the round has finished.

        Only `--again` reads this flag. If it cannot be written, the worst outcome is that the next `--again` sends
        nothing.
        """
        position = self._home.position
        end = self._file.position_of(self._handled)
        for sender in self._lanes.all():
            self._lanes.close(sender)
        crash_point("replay.finished")
        if position is not None:
            with contextlib.suppress(EdgewaterError):
                self._lanes.write(self._options.device, position.finish(end, self._clock.time_us()))

    def _wait(self, condition: Callable[[], bool]) -> None:
        if not condition():
            self._lanes.wait_until(condition, self._tick)

    def _tick(self) -> None:
        self.progress.rows = self.result.rows
        self.progress.tick(lambda: (self._lanes.batches_waiting, self._lanes.trouble()))
