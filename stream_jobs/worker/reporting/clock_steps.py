"""Notice when a server's unset clock is stepped, and remember the period in which it was wrong.

A step shows as a change of the wall clock against the time since boot. `up` takes the first reading before any service
dates a row, and the default worker continues from the file `run/clock-steps` (docs/internals/status.md).

Limits: the last STEPS_MAX steps are kept. If the machine reboots before its clock is set, the error cannot be known.
"""

import logging
from pathlib import Path

import msgspec
from msgspec.structs import replace

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.status.notices import Notice
from edgewater.system.clock import format_utc_minute
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder
from edgewater.system.wall_clock.sync_check import LAG_MIN_US, is_clock_set
from edgewater.system.wall_clock.system_clock import DeviceClocks, is_time_sure
from edgewater.text.units import format_duration

_log = logging.getLogger("edgewater.worker")

STEPS_MAX = 16
REPORT_US = 86_400 * 1_000_000
_FILE_NAME = "clock-steps"
_UNSET_NOTE = (
    "the server's clock has not been set since it booted, so rows that get their time from it may be misdated; "
    "give it a time server or a clock battery"
)


class ClockStep(msgspec.Struct, frozen=True):
    """From `since_us` to `until_us`, both by the stepped clock, the clock was behind by `shift_us`."""

    name: str
    since_us: int
    until_us: int
    shift_us: int
    is_in_lake: bool = False


class _Setting(msgspec.Struct, frozen=True):
    """A setting of the clock for which nothing vouches. `offset_us` is the time of the boot according to it."""

    boot: str
    offset_us: int
    since_us: int
    is_unset: bool
    follows_step: bool = False


class _Record(msgspec.Struct, frozen=True):
    setting: _Setting | None = None
    steps: tuple[ClockStep, ...] = ()


class ClockSteps:
    """The steps of this machine's clock. Without a `run_dir`, they are kept only in memory."""

    def __init__(self, run_dir: Path | None, clocks: DeviceClocks) -> None:
        self._path = None if run_dir is None else run_dir / _FILE_NAME
        self._clocks = clocks
        self._record = self._saved = _Record() if self._path is None else _read_record(self._path)
        self._is_sure = False
        self._is_failing = False

    def poll(self) -> None:
        """Look at the clock, and save what has changed."""
        if not self._is_sure:
            self._check_clock()
        self._save()

    def _check_clock(self) -> None:
        # The offset is read second, so that it includes the step which has made the clock sure.
        self._is_sure = is_time_sure(self._clocks)
        offset_us = self._clocks.offset_us()
        now_us = offset_us + self._clocks.since_boot_us()
        setting, steps = self._record.setting, self._record.steps
        if setting is None or setting.boot != self._clocks.boot:
            is_unset = not is_clock_set(self._clocks.evidence(), now_us)
            setting = _Setting(self._clocks.boot, offset_us, now_us, is_unset)

        # A container sees no time service. That its clock was unset shows only when the kernel vouches for a new time.
        shift_us = offset_us - setting.offset_us
        if abs(shift_us) > LAG_MIN_US and (setting.is_unset or self._is_sure):
            name = f"server/{setting.boot}/{setting.since_us}"
            steps = (*steps, ClockStep(name, setting.since_us + shift_us, now_us, shift_us))[-STEPS_MAX:]
            setting = replace(setting, offset_us=offset_us, since_us=now_us, follows_step=True)
        self._record = _Record(None if self._is_sure else setting, steps)

    def list_unstored(self) -> list[ClockStep]:
        return [step for step in self._record.steps if not step.is_in_lake]

    def mark_stored(self) -> None:
        """Record that the lake has all steps."""
        steps = tuple(replace(step, is_in_lake=True) for step in self._record.steps)
        self._record = replace(self._record, steps=steps)
        self._save()

    def list_notices(self) -> list[Notice]:
        """Return a warning for each recent step, and a note while the clock is unset. Any thread may call this."""
        record = self._record
        now_us = self._clocks.time_us()
        notices = [
            Notice(level="warning", kind="clock", name=step.name, text=_describe_step(step))
            for step in record.steps
            if abs(now_us - step.until_us) < REPORT_US
        ]
        if record.setting is not None and record.setting.is_unset and not record.setting.follows_step:
            notices.append(Notice(level="note", kind="clock", name="server", text=_UNSET_NOTE))
        return notices

    def _save(self) -> None:
        if self._path is None or self._record == self._saved:
            return
        try:
            make_folder(self._path.parent)
            with open_replacement(self._path, Sync.FILE_AND_FOLDER) as file:
                file.write(msgspec.json.encode(self._record))
        except OSError as error:
            if not self._is_failing:
                _log.warning("cannot record the state of the clock in %s (will retry): %s", self._path, error.strerror)
            self._is_failing = True
        else:
            self._saved = self._record
            self._is_failing = False


def _read_record(path: Path) -> _Record:
    try:
        return msgspec.json.decode(path.read_bytes(), type=prepare_type(_Record))
    except FileNotFoundError:
        return _Record()
    except (OSError, *DECODE_ERRORS) as error:
        _log.warning("cannot read the earlier state of the clock in %s: %s", path, error)
        return _Record()


def _describe_step(step: ClockStep) -> str:
    direction, effect = ("behind", "early") if step.shift_us > 0 else ("ahead", "late")
    return (
        f"the server's clock was {format_duration(abs(step.shift_us) / 1e6)} {direction} from "
        f"{format_utc_minute(step.since_us / 1e6)} to {format_utc_minute(step.until_us / 1e6)}; sensors' rows that it "
        f"dated are that much too {effect}, and so are rows of devices that took the server's time; see the table "
        "clock_corrections, and give the server a clock battery"
    )
