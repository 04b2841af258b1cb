"""Store a job's state as entries in the table `job_memory`. Each transaction appends the entries that changed.

Guarantees: state and results are committed in one transaction, which also advances a consumer position that is reserved
for the job's state. If two processes run the same job, the second is fenced when it commits, and loads the state that
the first has stored.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import FencedError, RetryError
from lake.commits import Commits
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.schema import JOB_MEMORY, MERGE_RULE_KEY
from lake.tables.staging import PositionUpdate, Removal

SCHEMA = pa.schema(
    [
        pa.field("job", pa.string(), metadata={MERGE_RULE_KEY: b"key"}),
        pa.field("step", pa.string(), metadata={MERGE_RULE_KEY: b"key"}),
        pa.field("entry", pa.string(), metadata={MERGE_RULE_KEY: b"key"}),
        pa.field("version", pa.int64(), metadata={MERGE_RULE_KEY: b"max"}),
        pa.field("value", pa.binary(), metadata={MERGE_RULE_KEY: b"last(version)"}),
    ]
)
TOMBSTONE = b""
"""The value that deletes an entry."""
_ATTEMPTS_MAX = 20
_POSITION_SUFFIX = "/memory"

StateEntries = dict[str, bytes]
"""The encoded state of one step, by entry name.

A name is a kind followed by JSON: `key ["pump","t"]` for a key's state, or `seq ["pump",123]` for the last seq read.
"""


class StateTakenError(RetryError):
    """Another process has committed the job's state since this one loaded it."""


class StateStore:
    """The stored state of one job. Call `load()` before any other method."""

    def __init__(self, lake: Commits, job: str) -> None:
        self._lake = lake
        self._job = job
        self._position_name = job + _POSITION_SUFFIX
        self._version = 0
        self.transaction = 0

    def load(self) -> defaultdict[tuple[str, str], StateEntries]:
        """Return the stored entries by (step, kind). Raise RetryError if the lake cannot be read now."""
        self.transaction = self._lake.read_position(self._position_name, 0).transaction
        snapshot = self.snapshot()
        state = defaultdict[tuple[str, str], StateEntries](dict)
        if JOB_MEMORY not in snapshot.tables:
            return state
        sql = f"""SELECT step, split_part(entry, ' ', 1) AS kind, entry, version, value FROM {JOB_MEMORY}_partials
            WHERE job = ? AND value IS NOT NULL ORDER BY version"""  # noqa: S608 - a constant
        rows = snapshot.query(sql, [self._job]).arrow()
        self._version = pc.max(rows["version"]).as_py() or 0
        for group in rows.group_by(["step", "kind"]).aggregate([]).to_pylist():
            group_rows = rows.filter((pc.field("step") == group["step"]) & (pc.field("kind") == group["kind"]))
            entries = dict(zip(group_rows["entry"].to_pylist(), group_rows["value"].to_pylist(), strict=True))
            for name in [name for name, value in entries.items() if value == TOMBSTONE]:
                del entries[name]
            state[group["step"], group["kind"]] = entries
        return state

    def snapshot(self) -> InternalSnapshot:
        """Return a snapshot that includes the job's last transaction. Raise RetryError if that is not yet visible."""
        while (snapshot := self._lake.snapshot(held=False)).transaction < self.transaction:
            if self._lake.publish() < self.transaction:
                raise RetryError(f"transaction {self.transaction} is not visible yet")
        return snapshot

    def is_published(self) -> bool:
        """Return True if readers see the job's last transaction, so that `snapshot()` need not wait for it."""
        return self._lake.snapshot(held=False).transaction >= self.transaction

    def check_not_taken(self) -> None:
        """Raise StateTakenError if the next commit is already known to fail."""
        position = self._lake.list_positions().get((self._position_name, 0))
        if position is not None and position.transaction > self.transaction:
            raise StateTakenError(f"another process runs job {self._job}, too")

    def commit(
        self,
        appends: Mapping[str, pa.Table],
        changed: Mapping[str, StateEntries],
        removals: Callable[[InternalSnapshot], Mapping[str, Removal]] | None = None,
    ) -> None:
        """Commit result rows and each step's changed entries in one transaction.

        After a RetryError, call `load()` again.
        """
        rows = [
            {"job": self._job, "step": step, "entry": entry, "version": self._version + 1, "value": value}
            for step, entries in changed.items()
            for entry, value in entries.items()
        ]
        if rows:
            appends = {**appends, JOB_MEMORY: pa.Table.from_pylist(rows, SCHEMA)}
        link = PositionUpdate(
            job=self._position_name,
            partition=0,
            origin_transaction=self.transaction,
            offset=0,
            topic_id="",
            last_record_crc=None,
            state=b"",
        )
        for _ in range(_ATTEMPTS_MAX):
            planned_removals = {} if removals is None else removals(self.snapshot())
            try:
                self.transaction = self._lake.commit(self._lake.prepare(appends, [link], removals=planned_removals))
            except FencedError as error:
                if getattr(error, "reason", "") not in ("files", "schema"):
                    raise StateTakenError(f"another process runs job {self._job}, too: {error}") from None
                self._lake.publish()
            else:
                self._version += 1
                self._lake.publish()
                return
        raise RetryError(f"the tables of job {self._job} keep being changed by other writers")
