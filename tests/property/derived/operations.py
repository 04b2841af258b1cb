"""The operations of a scenario. They are plain values, so a failing list can be printed, shrunk and run again."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Literal, NamedTuple

START_US = int(datetime(2027, 3, 28, 2, tzinfo=UTC).timestamp()) * 1_000_000
"""The clock's first time. It is an hour after Europe's clocks change, and near the end of a month."""


class Reading(NamedTuple):
    """A row of a stream. `at_us` is its time, relative to `START_US`."""

    at_us: int
    name: str
    value: float | None
    unset_clock: str | None = None


@dataclass(frozen=True)
class Definition:
    """A table of a job, and what the manual promises about it.

    Attributes:
        sql: A SELECT, or the name of a step in `steps.STEPS`. `<<` and `>>` enclose a subquery of `hop` or `session`.
        is_incremental: Whether it must get a plan other than a full refresh.
        survives_retention: Whether it must be accepted over streams with retention.
        lookback_us: A bound on how far before a result's time its input lies, apart from neighboring rows.
        final_s: The grace period of a final table.
        window_s: The length of a final table's windows, or 0 if it works row by row. `readings` drives it.
            For a step, the idle time.
        source: The table that a step reads.
        layout: A name for its columns and keys, if the scenario edits those. Frozen results must keep it.
        version: The number of a stored step's function, which each edit raises.
    """

    name: str
    sql: str
    kind: Literal["view", "stored", "final", "keyed"] = "stored"
    is_incremental: bool = True
    survives_retention: bool = True
    lookback_us: int = 0
    final_s: int = 0
    window_s: int = 0
    source: str = ""
    layout: str = ""
    version: int = 0


@dataclass(frozen=True)
class Send:
    """A device sends a batch. If `hold` is True, the worker may leave it uncommitted."""

    stream: str
    device: str
    rows: tuple[Reading, ...]
    hold: bool = False


@dataclass(frozen=True)
class CommitHeld:
    pass


@dataclass(frozen=True)
class LoseHeld:
    """A power loss takes the uncommitted rows, and their records in the message log. It may spare steps' results."""

    spares_results: bool = False


@dataclass(frozen=True)
class SetCommitDelay:
    """Restart everything with this `commit_delay_max_s` for the results of steps."""

    seconds: int


@dataclass(frozen=True)
class Delete:
    """Delete a period of one device or of all. With a `value`, write the rows again with that value."""

    stream: str
    device: str | None
    start_us: int
    end_us: int
    value: float | None = None


@dataclass(frozen=True)
class Erase:
    device: str


@dataclass(frozen=True)
class SetSites:
    """Replace the lookup table `sites`, or only the row of `device`."""

    sites: tuple[tuple[str, str], ...]
    device: str | None = None


@dataclass(frozen=True)
class Deploy:
    """Register a job, or a new version of it."""

    job: str
    tables: tuple[Definition, ...]


@dataclass(frozen=True)
class RenameJob:
    job: str
    name: str


@dataclass(frozen=True)
class DeleteJob:
    """Delete a job with its data."""

    job: str


@dataclass(frozen=True)
class SetRetention:
    """Restart everything with a retention age for the streams, or without retention."""

    age_s: int | None


@dataclass(frozen=True)
class Wait:
    """Let time pass without any engine running."""

    seconds: int


@dataclass(frozen=True)
class SetClock:
    """Make the server's clock differ from the true time by `error_s`. With 0, it is right again."""

    error_s: int


@dataclass(frozen=True)
class Maintain:
    """Run compaction, retention and vacuum until they have nothing to do."""


@dataclass(frozen=True)
class Restart:
    """Start all processes again, so that they know only what the lake's checkpoint and records say."""

    is_clean: bool = False


@dataclass(frozen=True)
class Assign:
    """Give each engine its slots, as bit masks. They can overlap or leave gaps, as they do during a rebalance."""

    masks: tuple[int, int]


@dataclass(frozen=True)
class Step:
    """Give an engine one turn. `meanwhile` happens just before its first commit, and `kill` ends it at that commit.

    `spared_commits` puts the kill off, so that it meets a step although a query commits first.
    """

    engine: int
    meanwhile: Operation | None = None
    kill: Literal["before commit", "after commit"] | None = None
    spared_commits: int = 0


@dataclass(frozen=True)
class Rerun:
    """Rerun the steps of a job. `meanwhile` happens before the commit, and the engines process it."""

    job: str
    meanwhile: Operation


@dataclass(frozen=True)
class EditStep:
    """Save a version of the step of `job_life`. It fails for, and reports, the values that these numbers divide."""

    key: tuple[str, ...] = ("device",)
    factor: int = 31
    column: str = "hash"
    type: Literal["int", "float", "text"] = "int"
    fails_every: int = 0
    reports_every: int = 1
    view_shift: int | None = None
    """The step reads a view that adds this to each value. With None, it reads the stream."""
    view_label: str = ""
    """The value of a column of that view, which the step does not use."""


@dataclass(frozen=True)
class Reload:
    """The job stops, and starts with the saved step, as after a save under `up`. `meanwhile` happens in between."""

    meanwhile: Send | Correct | None = None


@dataclass(frozen=True)
class RerunCommand:
    """Run `edgewater jobs rerun` on the saved step. Unless that is refused, the engines go on with this version."""

    from_us: int | None = None
    accepts_failures: bool = False


@dataclass(frozen=True)
class Correct:
    """Add `shift` to a device's readings in a period, as `edgewater devices correct` does."""

    device: str
    start_us: int
    end_us: int
    shift: float


@dataclass(frozen=True)
class Settle:
    """Divide all slots between the engines, and run them until they are idle."""


@dataclass(frozen=True)
class AsPreviousRelease:
    """Do `operation` without recording invalidations, and then write a checkpoint without the journal."""

    operation: Send | Delete


Operation = (
    Send
    | CommitHeld
    | LoseHeld
    | SetCommitDelay
    | Delete
    | Erase
    | SetSites
    | Deploy
    | RenameJob
    | DeleteJob
    | SetRetention
    | Wait
    | SetClock
    | Maintain
    | Restart
    | Assign
    | Step
    | Rerun
    | EditStep
    | Reload
    | RerunCommand
    | Correct
    | Settle
    | AsPreviousRelease
)
