"""Check a lake against its transaction log, and repair unpublished transactions, stale leases and leftover files.

Each finding has its evidence and a suggested fix. The automatic repairs are actions that
docs/internals/transaction-log.md allows any writer or cleaner: publish committed transactions, release a dead process's
lease, abort and delete stale staged transactions, and delete temporary files. Damaged files are left to `lake.damage`.

Guarantees: without `mend`, nothing is written. The checks can run alongside writers. Work in progress is checked a
second time before it is reported, and a staged transaction is aborted only STALE_STAGING_S after it was written.

Limits: the size of each live file is requested once. `deep` reads every file, one at a time. A finding names at most
three files.
"""

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from edgewater.errors import RetryError
from edgewater.system.clock import Clock
from edgewater.text.doctor_findings import Finding
from edgewater.text.plurals import count_of
from lake.damage.inspection import LakeInspector
from lake.damage.reports import list_reported_paths
from lake.damage.table_checks import (
    RESTORE_ADVICE,
    abbreviate_names,
    build_problem,
    check_tables,
    describe_damage,
    get_expected_tables,
)
from lake.snapshots.time_travel import format_record_time
from lake.stores import paths as layout
from lake.stores.storage import LEFTOVER_S, Storage
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.deletion_delay import is_deletion_delayed
from lake.transaction_log.file_liveness import FileClassifier, FileState, list_blobs
from lake.transaction_log.lease import process_is_gone
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Blob

PUBLISH_TIMEOUT_S = 10.0
"""How long a running writer gets to publish committed transactions before they are reported. Longer than a lease."""
STALE_STAGING_S = 3600

_REPAIR_COMMAND = "`edgewater lake doctor --repair`"


@dataclass(slots=True)
class DoctorReport:
    """The problems that remain, the problems that were repaired, and counts of what was checked."""

    findings: list[Finding] = field(default_factory=list)
    mended: list[Finding] = field(default_factory=list)
    checked: dict[str, int] = field(default_factory=dict)
    damage: dict[str, str] = field(default_factory=dict)
    """The problems of the files that were read, by path."""
    unverified_count: int = 0
    """The number of data files that were read and have no checksum."""


def examine_lake(
    storage: Storage, coordinator: Coordinator, clock: Clock, *, deep: bool, mend: bool, patience_s: float
) -> DoctorReport:
    """Run all checks. With `mend`, repair what can be repaired and run the checks again.

    Raises:
        RetryError: The storage does not respond.
        StopError: The transaction log itself cannot be read.
    """
    doctor = _LakeChecker(storage, coordinator, clock, deep, patience_s)
    findings, counts = doctor.run_checks()
    if not mend or not findings:
        return DoctorReport(findings, [], counts, doctor.damage, doctor.unverified_count)
    for finding in findings:
        if finding.act is not None:
            with suppress(RetryError):  # The second pass reports a failed repair.
                finding.act()
    remaining, counts = doctor.run_checks()
    remaining_keys = {(finding.check, finding.subject) for finding in remaining}
    mended = [problem for problem in findings if (problem.check, problem.subject) not in remaining_keys]
    return DoctorReport(remaining, mended, counts, doctor.damage, doctor.unverified_count)


class _LakeChecker:
    """Runs the checks on one lake."""

    def __init__(self, storage: Storage, coordinator: Coordinator, clock: Clock, deep: bool, patience_s: float) -> None:
        self._storage = storage
        self._coordinator = coordinator
        self._clock = clock
        self._deep = deep
        self._patience_s = patience_s
        self.damage: dict[str, str] = {}
        self.unverified_count = 0

    def run_checks(self) -> tuple[list[Finding], dict[str, int]]:
        """Return the current problems, and counts of what was checked."""
        findings = [*self._check_unpublished(), *self._check_lease()]
        expected = self._coordinator.read_state(get_expected_tables)
        table_problems = list(check_tables(self._storage, expected))
        if table_problems:
            # A writer may have been active during either pass, so report only the problems that both passes found.
            expected_now = self._coordinator.read_state(get_expected_tables)
            if expected_now != expected:
                before = {(finding.subject, finding.evidence) for finding in table_problems}
                table_problems = [
                    finding
                    for finding in check_tables(self._storage, expected_now)
                    if (finding.subject, finding.evidence) in before
                ]
        findings += table_problems
        self._inspect_files()
        findings += self._check_job_states()
        findings += [*describe_damage(self.damage, findings)]
        findings += [*self._check_staged_files(), *self._check_temporary_files()]
        counts = {
            "tables": len(expected.tables),
            "files": sum(len(table.files) for table in expected.tables.values()),
            "transaction": expected.transaction,
        }
        return findings, counts

    def _inspect_files(self) -> None:
        """Read the logs and the files that were reported as damaged. With `deep`, read all files."""
        inspector = LakeInspector(self._storage, self._coordinator.read_state)
        file_paths = inspector.list_metadata()
        if self._deep:
            file_paths += inspector.list_parquet_files()
        else:
            file_paths = [path for path in file_paths if not path.startswith(layout.STATES)]

        self.damage = inspector.find_damage(sorted({*file_paths, *list_reported_paths(self._storage)}))
        self.unverified_count = len(inspector.unverified)

    def _check_unpublished(self) -> Iterator[Finding]:
        """Report committed transactions that no writer publishes."""
        pending = self._coordinator.read_state(lambda log_state: sorted(log_state.pending))
        deadline_s = time.monotonic() + self._patience_s
        while pending and time.monotonic() < deadline_s:
            time.sleep(min(0.1, self._patience_s))
            still_pending = self._coordinator.read_state(lambda log_state: set(log_state.pending))
            pending = [number for number in pending if number in still_pending]
        if not pending:
            return
        at_us, holder = self._coordinator.read_state(
            lambda log_state: (
                _get_oldest_pending_us(log_state),
                _describe_lease_holder(log_state, self._clock.time_us()),
            )
        )
        yield build_problem(
            "transactions",
            "waiting",
            f"{len(pending)} committed, from {pending[0]} to {pending[-1]}, "
            f"the oldest at {format_record_time(at_us)}, are not "
            f"visible, and no writer published them within {self._patience_s:g} s ({holder})",
            f"{_REPAIR_COMMAND} publishes them, as any worker does",
            self._publish_all,
        )

    def _publish_all(self) -> None:
        """Publish everything that is committed now. If another process holds the lease, wait for it to expire."""
        last = self._coordinator.read_state(lambda log_state: max(log_state.pending, default=0))
        deadline_s = time.monotonic() + 3 * PUBLISH_TIMEOUT_S
        while self._coordinator.apply() < last:
            if time.monotonic() > deadline_s:
                raise RetryError(f"transaction {last} is not visible yet")
            time.sleep(0.1)
        self._coordinator.release()

    def _check_lease(self) -> Iterator[Finding]:
        """Report a lease that is held by a dead process."""
        current = self._coordinator.read_state(lambda log_state: log_state.lease)
        if (
            current is None
            or current.lease.duration_ms == 0
            or not process_is_gone(current.lease.place, current.lease.process)
        ):
            return
        number = current.number
        yield build_problem(
            "lease",
            "holder",
            f"lease {number} is held by process {current.lease.process.partition(' ')[0]} of this machine, which is no "
            f"longer running (last sign of life {format_record_time(current.sign_us)})",
            f"{_REPAIR_COMMAND} releases it; the next writer would take it over anyway",
            lambda: self._coordinator.release_dead_lease(number),
        )

    def _check_job_states(self) -> Iterator[Finding]:
        """Report missing or damaged state and outbox files that the consumer positions refer to."""
        positions = self._coordinator.read_state(lambda log_state: dict(log_state.chains))
        for (job, partition), position in sorted(positions.items()):
            for blob in list_blobs(position):
                problem = self._check_blob(blob)
                # The position may have advanced in the meantime, and its old state may have been deleted.
                if problem and self._coordinator.read_state(lambda now: now.chains.get((job, partition))) == position:  # noqa: B023
                    yield build_problem(
                        "states",
                        f"{job}/{partition} {blob.path}",
                        f"{blob.path}, the state of {job}/{partition} at transaction {position.transaction}, {problem}",
                        RESTORE_ADVICE,
                    )

    def _check_blob(self, blob: Blob) -> str | None:
        if blob.path is None:
            return None
        size = self._storage.size(blob.path)
        if size is None:
            return "is missing"
        if size != blob.size:
            return f"has {size} bytes, not {blob.size}"
        return self.damage.get(blob.path)

    def _check_staged_files(self) -> Iterator[Finding]:
        """Report the files of transactions that were aborted, have expired, or have stayed uncommitted for too long."""
        folders = [layout.STATES, *(layout.table_folder(name) for name in self._list_table_names())]
        paths = [f"{folder}/{name}" for folder in folders for name in self._storage.list(folder)]
        # List the files before reading the log, so that a file that is committed in between is not mistaken for an
        # orphan.
        orphans = self._coordinator.read_state(lambda log_state: _find_orphans(log_state, paths))
        if orphans:
            yield build_problem(
                "staged",
                "given up",
                f"{count_of(len(orphans), 'file')} of aborted or expired transactions: {abbreviate_names(orphans)}",
                f"{_REPAIR_COMMAND} deletes them",
                lambda: self._delete(orphans),
            )
        uncommitted = self._coordinator.read_state(lambda log_state: _group_uncommitted_files(log_state, paths))
        stale = {
            staging: files
            for staging, files in sorted(uncommitted.items())
            if all((self._get_file_age_s(path) or 0) > STALE_STAGING_S for path in files)
        }
        if stale:
            files = [path for staged_paths in stale.values() for path in staged_paths]
            yield build_problem(
                "staged",
                "undecided",
                f"{count_of(len(files), 'file')} of {count_of(len(stale), 'transaction')} staged "
                f"more than {STALE_STAGING_S} s ago and never committed: {abbreviate_names(files)}",
                f"{_REPAIR_COMMAND} aborts the transactions and deletes the files; a live writer stages them again",
                lambda: self._abort_and_delete(stale),
            )

    def _abort_and_delete(self, ids: dict[str, list[str]]) -> None:
        for staging, paths in ids.items():
            if self._coordinator.give_up(staging):
                self._delete(paths)

    def _delete(self, paths: Sequence[str]) -> None:
        for path in paths:
            self._storage.delete(path)

    def _list_table_names(self) -> list[str]:
        in_log = self._coordinator.read_state(lambda log_state: list(log_state.tables))
        return sorted({*in_log, *self._storage.list(layout.TABLES)})

    def _check_temporary_files(self) -> Iterator[Finding]:
        """Report the temporary files that a killed process left while writing a record or a Delta commit."""
        if leftovers := self._storage.list_leftovers():
            yield build_problem(
                "temporary",
                "files",
                f"{count_of(len(leftovers), 'temporary file')} older than {LEFTOVER_S:.0f} s: "
                f"{abbreviate_names(leftovers)}",
                f"{_REPAIR_COMMAND} deletes them",
                lambda: self._delete(leftovers),
            )

    def _get_file_age_s(self, path: str) -> float | None:
        """Return the seconds since a local file was modified, or None if it is gone or in an object store."""
        try:
            return self._clock.time_us() / 1e6 - os.stat(self._storage.location(path)).st_mtime
        except OSError:
            return None


def _get_oldest_pending_us(log_state: LogState) -> int:
    return log_state.pending[min(log_state.pending)].at_us if log_state.pending else log_state.clock_us


def _describe_lease_holder(log_state: LogState, now_us: int) -> str:
    current = log_state.lease
    if current is None or current.lease.duration_ms == 0:
        return "nobody holds the lease"
    age_s = max(0.0, (now_us - current.sign_us) / 1e6)
    process = current.lease.process.partition(" ")[0]
    return f"lease {current.number} of process {process}, last sign of life {age_s:.0f} s ago"


def _find_orphans(log_state: LogState, paths: Sequence[str]) -> list[str]:
    """Return the paths of aborted or expired transactions. Obsolete committed files are left to maintenance."""
    file_states = FileClassifier(log_state)
    if is_deletion_delayed(log_state):
        # A file whose id has expired may be a replaced one that is kept on purpose.
        return [path for path in paths if file_states.classify(path) is FileState.GIVEN_UP]
    return [path for path in paths if file_states.is_orphan(path)]


def _group_uncommitted_files(log_state: LogState, paths: Sequence[str]) -> dict[str, list[str]]:
    file_states = FileClassifier(log_state)
    by_staging_id: dict[str, list[str]] = {}
    for path in paths:
        if file_states.classify(path) is FileState.OPEN:
            by_staging_id.setdefault(layout.parse_staging_id(path) or "", []).append(path)
    return by_staging_id
