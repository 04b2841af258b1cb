"""What an agent does while the clock of its device is not set, and once it is.

    waits     rows are marked (`marks.py`) and stay in the spool; at most `wait_s` after a bridge has answered
    sent      that is over: marked rows go out as they are
    learned   the clock was set while they waited: their times are corrected in the spool, slice by slice, then the
              numbers of their epochs, which tell when they were made; then they are sent
    set       nothing is left to do in this boot; for what was sent with a mark, a row in `clock_corrections` says by
              how much its times were wrong

Epochs made since the unset boot began are kept back as a whole, so that rows keep their order and a message that may
have been sent is never changed. Where the clock is set at start, there is no keeper.

**Delivery**: each step is remembered in the spool before it takes effect, with the exact correction; killed at any
moment, the next start in the same boot goes on, and each row is sent once: marked, or corrected. After another boot
nobody can know how wrong the clock was; then rows keep their marks.
**Bounds**: `wait_s`; OFFSETS_MAX times a clock is set wrongly in one boot, then the oldest marks stay uncorrected; a
slice is SLICE_BYTES. LATE_S after the clock was set, rows measured before count as any others.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import Protocol

import msgspec

from edge_agent.clock.sync_check import is_misdated
from edge_agent.spool.spool import NewBatch, Place, Spool
from edgewater.errors import EdgewaterError, RetryError
from edgewater.protocol import columns, wire
from edgewater.protocol.decode_errors import UNREADABLE
from edgewater.protocol.names import EPOCH_MAX
from edgewater.protocol.streams import CLOCK_CORRECTIONS
from edgewater.system.crash_points import crash_point

from .sync_check import Evidence, is_set, rests_on_its_service
from .system_clock import boot_of
from .unsynced_rows import Stretch, corrected, mark_of, marked

__all__ = ["ClockKeeper", "Clocks", "keeper_for", "release"]

STEP_US = 100_000
"""A clock that is off by more was set meanwhile; less is how exactly two clocks are read."""
SLACK_US = 1_000_000
OFFSETS_MAX = 16
SLICE_BYTES = 1 << 20
LATE_S = 600.0
LOOK_INTERVAL_S = 0.5
_PROPERTY = "clock:boot"

log = logging.getLogger("edgewater.agent")


class Clocks(Protocol):
    """What `Machine` says, or a test."""

    boot: str

    def time_us(self) -> int:
        """What the clock says."""
        ...

    def since_boot_us(self) -> int:
        """Time since the boot."""
        ...

    def offset_us(self) -> int:
        """The clock less the time since the boot."""
        ...

    def evidence(self, *, stepped: bool = False) -> Evidence:
        """What to judge the clock by."""
        ...


class _Record(msgspec.Struct, frozen=True):
    """What the spool remembers of one boot. `after_epoch`: epochs above it are this boot's; `offsets_us`: what its
    unset clocks said when it began; `set_offset_us`: what a set one would have said."""

    boot: str
    state: str
    after_epoch: int = 0
    offsets_us: tuple[int, ...] = ()
    set_offset_us: int | None = None

    @property
    def properties(self) -> dict[str, str | None]:
        return {_PROPERTY: msgspec.json.encode(self).decode()}


def _remembered(spool: Spool) -> _Record | None:
    text = spool.properties(_PROPERTY).get(_PROPERTY)
    if text is None:
        return None
    try:
        return msgspec.json.decode(text, type=_Record)
    except UNREADABLE as error:
        log.warning("the spool's note on the clock cannot be read (%s); marked rows go out as they are", error)
        return None


def release(spool: Spool) -> None:
    """Before somebody sends without a keeper: rows that wait may have been sent, with their marks, from now on."""
    record = _remembered(spool)
    if record is not None and record.state in ("waits", "learned") and record.boot == boot_of():
        spool.write_properties(msgspec.structs.replace(record, state="sent").properties)


def keeper_for(spool: Spool, clocks: Clocks, wait_s: float) -> ClockKeeper | None:
    """A keeper, when the clock was not set at some time in this boot and something is left to do about it.

    `wait_s` 0: the clock is taken as it is.
    """
    if wait_s <= 0:
        return None
    record = _remembered(spool)
    if record is None or record.boot != clocks.boot:
        evidence, now_us = clocks.evidence(), clocks.time_us()
        if is_set(evidence, now_us):
            if rests_on_its_service(evidence, now_us):
                try:
                    spool.write_properties(_Record(clocks.boot, "set").properties)
                except RetryError as error:
                    log.warning("not noted that the clock is set: %s", error)
            return None
        after = max((epoch.epoch for epoch in spool.epochs()), default=0)
        record = _Record(clocks.boot, "waits", after, (clocks.offset_us(),))
    return None if record.state == "set" else ClockKeeper(spool, clocks, record, wait_s)


class ClockKeeper:
    """One agent's, used by the thread that has the spool."""

    def __init__(self, spool: Spool, clocks: Clocks, record: _Record, wait_s: float) -> None:
        self._spool = spool
        self._clocks = clocks
        self._record = record
        self._wait_s = wait_s
        self._is_noted = False
        """Whether the spool has the record, which it must before it has rows with marks."""
        self._answered_at_s: float | None = None
        self._set_at_s: float | None = None
        self._look_at_s = float("-inf")
        self._looked_us = 0
        """Time since the boot at the last look: if the clock was set, then after it."""
        self._stretches = [self._stretch(record.offsets_us[-1])] if record.set_offset_us is None else []
        """What its clocks have said while this process runs, the latest first."""
        self._places: list[tuple[int, int]] | None = None
        """(epoch, seq) where correcting goes on."""

    def _stretch(self, offset_us: int, mark: str | None = None) -> Stretch:
        """What a clock of this offset says from the last look on."""
        if mark is None:
            mark = mark_of(self._record.boot, offset_us)
        return Stretch(mark, offset_us + self._looked_us - SLACK_US, (1 << 63) - 1)

    # -- what others ask ---------------------------------------------------------------------------------------

    @property
    def kept_above(self) -> int:
        """Epochs above this one are not to be sent yet."""
        return self._record.after_epoch if self._record.state in ("waits", "learned") else EPOCH_MAX

    @property
    def busy(self) -> bool:
        """Whether the next turn has something to do at once."""
        return self._record.state == "learned"

    @property
    def state(self) -> str:
        """See the module."""
        return self._record.state

    @property
    def problem(self) -> str:
        """What people have to know, nothing once the clock is set."""
        if self._record.state == "waits":
            return (
                "the clock of this device is not set; its rows wait for that, at most "
                f"{self._wait_s:g} s (clock_wait_s) once a bridge answers"
            )
        if self._record.state == "sent":
            return (
                "the clock of this device is not set; its rows go out marked in unset_clock: give it a time server, or "
                "set it; with clock_wait_s 0 it is taken as it is"
            )
        return ""

    def over(self, now_s: float) -> bool:
        """Whether no keeper is needed any more."""
        return self._set_at_s is not None and now_s >= self._set_at_s + LATE_S

    # -- rows --------------------------------------------------------------------------------------------------

    def stamped(self, batch: NewBatch) -> NewBatch:
        """`batch` with the rows marked that an unset clock has stamped; corrected at once when it is set now."""
        if not self._stretches:
            return batch  # the clock was set before this process began
        record = self._record
        offset_us = record.offsets_us[-1] if record.set_offset_us is None else record.set_offset_us
        latest = replace(self._stretches[0], last_us=offset_us + self._clocks.since_boot_us() + SLACK_US)
        body = marked(batch.body, batch.rows, [latest, *self._stretches[1:]])
        if body is batch.body:
            return batch
        if record.set_offset_us is not None:
            body = corrected(body, batch.rows, record.boot, record.set_offset_us)
        return replace(batch, body=body)

    # -- turns -------------------------------------------------------------------------------------------------

    def turn(self, now_s: float, *, answered: bool) -> Place | None:
        """Look at the clock and do the next thing; the place of a batch that this has appended. `answered`: whether a
        bridge answers now. RetryError when the spool cannot be written now: call again."""
        if not self._is_noted:
            self._remember(self._record.state)
        if self._record.state in ("waits", "sent"):
            self._look(now_s)
        if self._record.state == "waits" and answered:
            self._answered_at_s = now_s if self._answered_at_s is None else self._answered_at_s
            if now_s >= self._answered_at_s + self._wait_s:
                self._remember("sent")
                crash_point("agent.clock.sent")
        elif self._record.state == "sent" and self._record.set_offset_us is not None:
            return self._tell(now_s)
        elif self._record.state == "learned":
            self._correct(now_s)
        return None

    def _remember(self, state: str, **changes: object) -> None:
        record = msgspec.structs.replace(self._record, state=state, **changes)
        self._spool.write_properties(record.properties)
        self._record, self._is_noted = record, True

    def _look(self, now_s: float) -> None:
        """Whether the clock was set since the last look, rightly or to another wrong time. A step is seen at once; one
        that nobody notices makes no row wrong, and is asked for now and then."""
        if self._record.set_offset_us is not None:
            return
        since_boot_us, offset_us = self._clocks.since_boot_us(), self._clocks.offset_us()
        known_us = self._record.offsets_us[-1]
        stepped = abs(offset_us - known_us) > STEP_US
        if not stepped:
            offset_us = known_us
            if now_s < self._look_at_s:
                self._looked_us = since_boot_us
                return
        self._look_at_s = now_s + LOOK_INTERVAL_S
        found = is_set(self._clocks.evidence(stepped=stepped), self._clocks.time_us())
        if found:
            state = "learned" if self._record.state == "waits" else "sent"
            self._remember(state, set_offset_us=offset_us)
            crash_point("agent.clock.learned")
            log.info("the clock is set now; it was off by %.1f s", (offset_us - known_us) / 1e6)
        elif stepped:
            offsets = (*self._record.offsets_us, offset_us)[-OFFSETS_MAX:]
            self._remember(self._record.state, offsets_us=offsets)
        if found or stepped:
            ended = replace(self._stretches[0], last_us=known_us + since_boot_us + SLACK_US)
            latest = self._stretch(offset_us, "" if found else None)
            self._stretches = [latest, ended, *self._stretches[1:]][: OFFSETS_MAX + 1]
        self._looked_us = since_boot_us

    def _correct(self, now_s: float) -> None:
        """The next slice of what waited."""
        if self._places is None:
            self._places = [(each.epoch, 1) for each in self._spool.epochs() if each.epoch > self._record.after_epoch]
        if not self._places:
            self._let_go()
            self._set_at_s = now_s
            return
        epoch, seq = self._places[0]
        after = self._spool.unsent.change(epoch, seq, SLICE_BYTES, self._corrected)
        if after is None:
            self._places.pop(0)
        else:
            self._places[0] = epoch, after

    def _let_go(self) -> None:
        """All times are right. Epochs whose numbers tell wrong ones get others in the same transaction: the log might
        take them for an old copy's."""
        record = msgspec.structs.replace(self._record, state="set")
        assert record.set_offset_us is not None, "it was learned"
        waited = [each.epoch for each in self._spool.epochs() if each.epoch > record.after_epoch]
        try:
            # All of them or none, so that they keep their order.
            if waited and is_misdated(waited[0], record.set_offset_us / 1e6):
                self._spool.unsent.renew(waited, record.properties)
                self._record = record
                return
        except RetryError as error:
            # A full disk has room again only when something was sent.
            log.warning("what waited for the clock keeps its epoch: %s", error)
        self._remember("set")

    def _corrected(self, header: wire.Header, body: bytes) -> bytes:
        assert self._record.set_offset_us is not None, "it was learned"
        return corrected(body, header.rows, self._record.boot, self._record.set_offset_us)

    def _tell(self, now_s: float) -> Place:
        """By how much the times were wrong that were sent with marks, in the transaction that remembers it as told."""
        record = msgspec.structs.replace(self._record, state="set")
        assert record.set_offset_us is not None, "it was learned"
        offsets = record.offsets_us
        body = wire.encode_columns(
            [
                columns.timestamps("ts", [self._clocks.time_us()] * len(offsets)),
                columns.strings("clock", [mark_of(record.boot, offset_us) for offset_us in offsets]),
                columns.integers("shift_us", [record.set_offset_us - offset_us for offset_us in offsets]),
            ]
        )
        (answer,) = self._spool.append([NewBatch(CLOCK_CORRECTIONS, len(offsets), body, properties=record.properties)])
        if isinstance(answer, EdgewaterError):
            raise answer
        self._record, self._set_at_s = record, now_s
        return answer
