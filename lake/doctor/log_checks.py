"""Whether a lake is what its log says, and how to make it so: half-applied transactions, Delta logs, files, leftovers.

Each finding has its evidence and what mends it. What the doctor mends itself is what any writer or cleaner may do by
docs/internals/transaction-log.md: apply what is decided, give back the lease of a dead process, give up and delete what
was staged and never decided, delete temporary files. What is lost it cannot bring back.

**Delivery**: without `mend` it reads only. It may run beside writers: what they are in the middle of is looked at again
before it is a finding, and is given up only `STAGED_S` after it was written. **Bounds**: one size of each live file is
asked for; `deep` reads every file, one at a time; a finding names three."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from edgewater.errors import EdgewaterError, RetryError
from edgewater.system.clock import Clock
from edgewater.text.doctor_findings import Finding
from lake.doctor.table_checks import few, looked_at, table_findings, wrong
from lake.stores import paths as layout
from lake.stores.storage import LEFTOVER_S, Storage
from lake.tables.staging import read_blob
from lake.time_travel import time_text
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.file_liveness import Fate, Fates
from lake.transaction_log.lease import process_is_gone
from lake.transaction_log.log_state import ChainState, LogState
from lake.transaction_log.records import Blob

__all__ = ["PATIENCE_S", "STAGED_S", "Examination", "examine"]

PATIENCE_S = 10.0
"""How long decided transactions may wait for a running applier before that is a finding; more than a lease."""
STAGED_S = 3600

_MEND = "`edgewater lake doctor --mend`"


@dataclass(slots=True)
class Examination:
    """What was found (and is still there, if it was to be mended), what was mended, and how much was looked at."""

    findings: list[Finding] = field(default_factory=list)
    mended: list[Finding] = field(default_factory=list)
    looked: dict[str, int] = field(default_factory=dict)


def examine(
    storage: Storage, coordinator: Coordinator, clock: Clock, *, deep: bool, mend: bool, patience_s: float
) -> Examination:
    """Look at everything; with `mend`, mend what can be, and look again. RetryError: the storage does not answer.

    StopError: the log itself cannot be read."""
    doctor = _Doctor(storage, coordinator, clock, deep, patience_s)
    found, looked = doctor.look()
    if not mend or not found:
        return Examination(found, [], looked)
    for finding in found:
        if finding.act is not None:
            with suppress(RetryError):  # still found when it is looked at again
                finding.act()
    left, looked = doctor.look()
    still = {(finding.check, finding.subject) for finding in left}
    return Examination(left, [each for each in found if (each.check, each.subject) not in still], looked)


class _Doctor:
    """One examination of one lake."""

    def __init__(self, storage: Storage, coordinator: Coordinator, clock: Clock, deep: bool, patience_s: float) -> None:
        self._storage = storage
        self._coordinator = coordinator
        self._clock = clock
        self._deep = deep
        self._patience_s = patience_s

    def look(self) -> tuple[list[Finding], dict[str, int]]:
        """What is wrong now, and how much was looked at."""
        found = [*self._waiting(), *self._lease()]
        looked = self._coordinator.view(looked_at)
        tables = list(table_findings(self._storage, looked, deep=self._deep))
        if tables:
            # A writer may have been in the middle of something, this time and the next: what is wrong stays as it is.
            again = self._coordinator.view(looked_at)
            if again != looked:
                before = {(each.subject, each.evidence) for each in tables}
                tables = [
                    each
                    for each in table_findings(self._storage, again, deep=self._deep)
                    if (each.subject, each.evidence) in before
                ]
        found += tables
        found += self._states()
        found += [*self._staged(), *self._temporary()]
        counts = {
            "tables": len(looked.tables),
            "files": sum(len(files) for files in looked.live.values()),
            "transaction": looked.transaction,
        }
        return found, counts

    def _waiting(self) -> Iterator[Finding]:
        """Decided transactions that nobody makes visible."""
        waiting = self._coordinator.view(lambda log_state: sorted(log_state.pending))
        deadline_s = time.monotonic() + self._patience_s
        while waiting and time.monotonic() < deadline_s:
            time.sleep(min(0.1, self._patience_s))
            now = self._coordinator.view(lambda log_state: set(log_state.pending))
            waiting = [number for number in waiting if number in now]
        if not waiting:
            return
        at_us, holder = self._coordinator.view(
            lambda log_state: (_oldest_us(log_state), _holder(log_state, self._clock.time_us()))
        )
        yield wrong(
            "transactions",
            "waiting",
            f"{len(waiting)} decided, from {waiting[0]} to {waiting[-1]}, the oldest at {time_text(at_us)}, are not "
            f"visible, and no applier moved within {self._patience_s:g} s ({holder})",
            f"{_MEND} applies them, as any worker does",
            self._apply_all,
        )

    def _apply_all(self) -> None:
        """Until nothing that is decided now waits; a lease that another one holds runs out meanwhile."""
        last = self._coordinator.view(lambda log_state: max(log_state.pending, default=0))
        deadline_s = time.monotonic() + 3 * PATIENCE_S
        while self._coordinator.apply() < last:
            if time.monotonic() > deadline_s:
                raise RetryError(f"transaction {last} is not visible yet")
            time.sleep(0.1)
        self._coordinator.release()

    def _lease(self) -> Iterator[Finding]:
        """A lease whose holder is dead."""
        held = self._coordinator.view(lambda log_state: log_state.lease)
        if held is None or held.lease.duration_ms == 0 or not process_is_gone(held.lease.place, held.lease.process):
            return
        number = held.number
        yield wrong(
            "lease",
            "holder",
            f"lease {number} is held by process {held.lease.process.partition(' ')[0]} of this machine, which runs no "
            f"more (last sign of life {time_text(held.sign_us)})",
            f"{_MEND} gives it back; the next applier takes it in any case",
            lambda: self._coordinator.give_back(number),
        )

    def _states(self) -> Iterator[Finding]:
        """States and outboxes that chains name, and that are not what they should be."""
        chains = self._coordinator.view(lambda log_state: dict(log_state.chains))
        for (job, partition), chain in sorted(chains.items()):
            for blob in _blobs(chain):
                problem = self._problem(blob)
                # The chain may have moved on since, and its old state is cleaned away.
                if problem and self._coordinator.view(lambda now: now.chains.get((job, partition))) == chain:  # noqa: B023
                    yield wrong(
                        "states",
                        f"{job}/{partition} {blob.path}",
                        f"{blob.path}, the state of {job}/{partition} at transaction {chain.transaction}, {problem}",
                        "restore it from a copy of the lake; without it this partition of the job cannot go on",
                    )

    def _problem(self, blob: Blob) -> str | None:
        if blob.path is None:
            return None
        size = self._storage.size(blob.path)
        if size is None:
            return "is missing"
        if size != blob.size:
            return f"has {size} bytes, not {blob.size}"
        if self._deep:
            try:
                read_blob(self._storage, blob)
            except EdgewaterError:
                return "has another checksum"
        return None

    def _staged(self) -> Iterator[Finding]:
        """Files of ids that are given up or expired, and of ids that nobody has decided for long."""
        folders = [layout.STATES, *(layout.table_folder(name) for name in self._table_names())]
        paths = [f"{folder}/{name}" for folder in folders for name in self._storage.list(folder)]
        # In this order: what was written and decided meanwhile is not taken for an orphan.
        gone = self._coordinator.view(lambda log_state: _abandoned(log_state, paths))
        if gone:
            yield wrong(
                "staged",
                "given up",
                f"{len(gone)} files of transactions that were given up, or can never be decided any more: {few(gone)}",
                f"{_MEND} deletes them",
                lambda: self._delete(gone),
            )
        open_ids = self._coordinator.view(lambda log_state: _undecided(log_state, paths))
        old = {
            staging: files
            for staging, files in sorted(open_ids.items())
            if all((self._age_s(path) or 0) > STAGED_S for path in files)
        }
        if old:
            files = [path for each in old.values() for path in each]
            yield wrong(
                "staged",
                "undecided",
                f"{len(files)} files of {len(old)} transactions that were staged more than {STAGED_S} s ago and never "
                f"decided: {few(files)}",
                f"{_MEND} gives the transactions up and deletes them; a writer that still wants one stages it again",
                lambda: self._give_up(old),
            )

    def _give_up(self, ids: dict[str, list[str]]) -> None:
        for staging, paths in ids.items():
            if self._coordinator.give_up(staging):
                self._delete(paths)

    def _delete(self, paths: Sequence[str]) -> None:
        for path in paths:
            self._storage.delete(path)

    def _table_names(self) -> list[str]:
        known = self._coordinator.view(lambda log_state: list(log_state.tables))
        return sorted({*known, *self._storage.list(layout.TABLES)})

    def _temporary(self) -> Iterator[Finding]:
        """What a killed process was writing: records on their way to a name, commits of Delta logs."""
        if old := self._storage.leftovers():
            yield wrong(
                "temporary",
                "files",
                f"{len(old)} temporary files are older than {LEFTOVER_S:.0f} s: {few(old)}",
                f"{_MEND} deletes them",
                lambda: self._delete(old),
            )

    def _age_s(self, path: str) -> float | None:
        """Since when a file of a directory is as it is; None in a store that has no such time, or when it is gone."""
        try:
            return self._clock.time_us() / 1e6 - os.stat(self._storage.location(path)).st_mtime
        except OSError:
            return None


def _oldest_us(log_state: LogState) -> int:
    return log_state.pending[min(log_state.pending)].at_us if log_state.pending else log_state.clock_us


def _holder(log_state: LogState, now_us: int) -> str:
    held = log_state.lease
    if held is None or held.lease.duration_ms == 0:
        return "nobody holds the lease"
    age_s = max(0.0, (now_us - held.sign_us) / 1e6)
    process = held.lease.process.partition(" ")[0]
    return f"lease {held.number} of process {process}, last sign of life {age_s:.0f} s ago"


def _blobs(chain: ChainState) -> list[Blob]:
    found = [chain.state.base, *chain.state.deltas, chain.outbox.content if chain.outbox else None]
    return [blob for blob in found if blob is not None]


def _abandoned(log_state: LogState, paths: Sequence[str]) -> list[str]:
    """Those of ids that are given up or have expired. What was decided and is not needed any more is left to
    maintenance."""
    fates = Fates(log_state)
    return [path for path in paths if fates.is_orphan(path)]


def _undecided(log_state: LogState, paths: Sequence[str]) -> dict[str, list[str]]:
    fates = Fates(log_state)
    found: dict[str, list[str]] = {}
    for path in paths:
        if fates.of(path) is Fate.OPEN:
            found.setdefault(layout.staging_of(path) or "", []).append(path)
    return found
