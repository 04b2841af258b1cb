"""Mutations that each remove one rule of docs/internals/transaction-log.md. The model checker must detect every one.

A sabotage replaces text in the source of one or more functions. The text must occur exactly once, so a code change
cannot silently leave a rule untested.
"""

import importlib
import inspect
import textwrap
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from unittest.mock import patch

from . import checks


@dataclass(frozen=True)
class Edit:
    """In the function `target` (`module:Class.function`), `old` becomes `new`."""

    target: str
    old: str
    new: str


@dataclass(frozen=True)
class Sabotage:
    """A rule, what is done to remove it, the setup whose schedules show the harm, and whether a few seeds of the large
    setups show it too."""

    rule: str
    edits: tuple[Edit, ...]
    setup: str
    by_seeds: bool = True


LOG = "lake.transaction_log.log:TransactionLog."
FOLD = "lake.transaction_log.log_state:LogState."
COORDINATOR = "lake.transaction_log.coordinator:Coordinator."
DELTA = "lake.tables.delta:DeltaLog."

SABOTAGES = (
    Sabotage(
        "on `exists` the random id tells whether the record is ours",
        (
            Edit(
                f"{LOG}_create",
                "return content is not None and decode_record(content, record.number).id == record.id",
                "return True",
            ),
        ),
        "two workers of one partition, an applier, a reader",
    ),
    Sabotage(
        "a record is created only after the one before it",
        (Edit(f"{LOG}add", "number = self.state.number + 1", "number = self.state.number + 2"),),
        "two workers of one partition, an applier, a reader",
    ),
    Sabotage(
        "after creating N the checkpoint is read again",
        (Edit(f"{LOG}add", "if self._checkpoints()[0] >= number:", "if False:"),),
        "the log is cleaned under a writer",
        by_seeds=False,
    ),
    Sabotage(
        "what was read counts only if nothing above it was cleaned meanwhile",
        (Edit(f"{LOG}refresh", "if cleaned <= self._trusted:", "if self.state.number or cleaned <= self._trusted:"),),
        "the log is cleaned under a writer",
    ),
    Sabotage(
        "a record is synced before another is created after it",
        (Edit(f"{LOG}add", "self.sync()", "pass"),),
        "power losses with two workers",
        by_seeds=False,
    ),
    Sabotage(
        "a decision is synced before it is applied",
        (Edit(f"{COORDINATOR}_group", "self._log.sync()", "pass"),),
        "power losses while a lease is held",
        by_seeds=False,
    ),
    Sabotage(
        "a checkpoint is synced before records are deleted",
        (
            Edit(
                "tests.simulation.lake_transaction.storage:SimulatedStorage.create",
                "if self.channel.directory:",
                'if self.channel.directory and "checkpoints" not in path:',
            ),
        ),
        "power losses while the log is cleaned",
    ),
    Sabotage(
        "a table's commits are synced before the snapshot is published",
        (Edit(f"{DELTA}_commit_through_deltalake", "self._sync(version)", "pass"),),
        "power losses",
    ),
    Sabotage(
        "what power loss left of a table's log is removed before it is written on",
        (Edit(f"{COORDINATOR}_apply_tables", "self._tables[name].start_from(group.published.get(name, -1))", "pass"),),
        "power losses",
    ),
    Sabotage(
        "what power loss left of a table's log is removed by one process at a time",
        (
            Edit(
                f"{DELTA}start_from",
                'self._storage.lock_exclusively(f"{self._folder}/_delta_log")',
                "__import__('contextlib').nullcontext()",
            ),
        ),
        "two appliers after a power loss",
        by_seeds=False,
    ),
    Sabotage(
        "a decision names the transaction that its state comes from",
        (Edit(f"{FOLD}why_aborted", "or self._chain_conflict(decision.links)", ""),),
        "two workers of one partition, an applier, a reader",
    ),
    Sabotage(
        "what is decided is answered as decided when it is asked again",
        (Edit(f"{COORDINATOR}commit", "if decision.staging in log_state.decided:", "if False:"),),
        "two replies that get lost, a user without a chain",
    ),
    Sabotage(
        "a second decision of a staging id is void",
        (Edit(f"{FOLD}_staging_conflict", "if staging in self.decided:", "if False:"),),
        "a lost reply, and what it decided is compacted",
        by_seeds=False,
    ),
    Sabotage(
        "a decision of an aborted id is void",
        (Edit(f"{FOLD}_staging_conflict", 'return "aborted" if staging in self.aborted else None', "return None"),),
        "a cleaner of orphans",
    ),
    Sabotage(
        "an abort of a decided id is void",
        (
            Edit(f"{FOLD}_abort", "reason = self._staging_conflict(body.staging, record.number)", "reason = None"),
            Edit("lake.transaction_log.coordinator:may_be_decided", "staging not in log_state.decided and", ""),
        ),
        "a cleaner of orphans",
    ),
    Sabotage(
        "orphans are deleted only after an abort is recorded",
        (
            Edit(f"{COORDINATOR}give_up", 'self._log.add(body, "lake.abort")', "self._log.refresh()"),
            Edit(
                f"{COORDINATOR}give_up", "staging in self._log.state.aborted", "staging not in self._log.state.decided"
            ),
        ),
        "a cleaner of orphans",
    ),
    Sabotage(
        "a staging id expires",
        (Edit(f"{FOLD}_staging_conflict", " or number - base > self.parameters.staging_expires_after", ""),),
        "a staging id that expires",
        by_seeds=False,
    ),
    Sabotage(
        "a publication counts only under the present lease",
        (
            Edit(f"{FOLD}_publication", "body.lease != self.lease.number or ", ""),
            Edit(f"{COORDINATOR}_publish", "if log_state.lease and log_state.lease.number == self._held else None", ""),
        ),
        "two appliers, a writer between them",
        by_seeds=False,
    ),
    Sabotage(
        "one application id for the lake",
        (Edit(f"{DELTA}__init__", 'f"edgewater/{lake_id}"', 'f"edgewater/{lake_id}/{storage.channel.name}"'),),
        "two appliers",
    ),
    Sabotage(
        "the application's number is looked at before committing",
        (Edit(f"{DELTA}_missing", "if number > present", ""),),
        "two appliers",
    ),
    Sabotage(
        "number and commit on the same handle of the table",
        (
            Edit(
                f"{DELTA}_commit",
                "table.commit(",
                "DeltaHandle.open_latest(self._location).commit(",
            ),
        ),
        "two appliers",
        by_seeds=False,
    ),
    Sabotage(
        "the snapshot is published only after the last table",
        (
            Edit(
                f"{COORDINATOR}apply",
                "versions = group.published | self._apply_tables(group)",
                "versions = group.published | {name: group.published.get(name, 0) + 1 for name in group.changes}",
            ),
            Edit(f"{COORDINATOR}apply", "self._upkeep(group)", "self._apply_tables(group)"),
        ),
        "two workers of one partition, an applier, a reader",
    ),
    Sabotage(
        "a group ends with the last decision that is pending",
        (
            Edit(
                f"{COORDINATOR}_group",
                "through = max(log_state.pending)",
                "through = (max if self._holder < 'a2' else min)(log_state.pending)",
            ),
            Edit(
                f"{COORDINATOR}_group",
                "for number, record in log_state.pending.items():",
                "for number, record in [(n, r) for n, r in log_state.pending.items() if n <= through]:",
            ),
        ),
        "two appliers, a writer between them",
    ),
    Sabotage(
        "a removal of a file that is removed already is void",
        (
            Edit(f"{FOLD}_files_conflict", " or not live >= removed", ""),
            Edit(f"{FOLD}_decision", "del table.files[removed.path]", "table.files.pop(removed.path, None)"),
        ),
        "two compactors of one table",
    ),
)


@contextmanager
def sabotaged(sabotage: Sabotage) -> Iterator[None]:
    """The product without the rule."""
    with edited(sabotage.edits):
        checks.forget_references()
        try:
            yield
        finally:
            checks.forget_references()


@contextmanager
def edited(edits: Iterable[Edit]) -> Iterator[None]:
    """Functions with other text in their source."""
    with ExitStack() as stack:
        sources: dict[str, str] = {}
        for edit in edits:
            owner, name = _owner(edit.target)
            source = sources.get(edit.target) or textwrap.dedent(inspect.getsource(getattr(owner, name)))
            assert source.count(edit.old) == 1, f"{edit.target} has not exactly one {edit.old!r} any more"
            sources[edit.target] = source.replace(edit.old, edit.new)
        for target, source in sources.items():
            owner, name = _owner(target)
            function = getattr(owner, name)
            made: dict[str, object] = {}
            code = compile(source, f"<{target}, sabotaged>", "exec")
            exec(code, function.__globals__, made)  # noqa: S102 - the source is the product's own, and the edits are above
            stack.enter_context(patch.object(owner, name, made[name]))
        yield


def _owner(target: str) -> tuple[object, str]:
    module, _, path = target.partition(":")
    owner: object = importlib.import_module(module)
    *parents, name = path.split(".")
    for parent in parents:
        owner = getattr(owner, parent)
    return owner, name
