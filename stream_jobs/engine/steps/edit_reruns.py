"""Rerun a step after an edit that its results cannot survive, with the judgement of `edgewater jobs rerun`.

Guarantees: the old results and states stay until one transaction replaces them, and a refused rerun changes neither.
One engine does the work, that of the lowest slot concerned. The others wait.

Limits: a refusal is remembered until the job starts again or its input is edited. An interrupted rerun starts over.
"""

import enum
import logging
import tempfile
import uuid
from collections.abc import Collection, Generator
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import format_step_prefix
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of
from lake.commits import Commits
from lake.derived.readers import is_input_backfilling
from lake.snapshots.catalog import CatalogEntry
from lake.transaction_log.regions import AFTER_ALL

from .definitions import list_slots_to_rerun, read_slots
from .protocol import JobDescription, RunReply, RunRequest, StepDescription, StepRunner
from .rerun import Rerun
from .rerun_losses import Loss, can_accept
from .step_input import StepInput

_log = logging.getLogger("edgewater.worker")


class Turn(enum.Enum):
    """What a step does with its turn."""

    RUNS = enum.auto()
    WAITS = enum.auto()
    IS_RERUN = enum.auto()


@dataclass(slots=True)
class _Edit:
    """An edit that leads from the `earlier` definitions of each slot to the input's `definition`."""

    earlier: list[tuple[CatalogEntry, ...]]
    definition: str
    slots_to_rerun: list[int]
    parts: Generator[None] | None = None
    """The rest of the rerun, if it has begun."""
    refusal: str = ""

    def is_outdated(self, earlier: list[tuple[CatalogEntry, ...]], definition: str) -> bool:
        # A rerun that has begun is finished, because a definition can change with every new device.
        return earlier != self.earlier or (definition != self.definition and self.parts is None)


class EditReruns:
    """Reruns the edited steps of `runner`. Their new results wait in `folder`, or else in a temporary file."""

    def __init__(self, lake: Commits, clock: Clock, runner: StepRunner, folder: Path | None) -> None:
        self._lake = lake
        self._clock = clock
        self._runner = runner
        self._folder = folder
        self._version = uuid.uuid4().hex  # Another engine may have had other code, so its journal is not resumed.
        self._edits: dict[str, _Edit] = {}

    def take_turn(self, source: StepInput, slots: Collection[int]) -> Turn:
        """Do a part of the rerun that the step needs, if any. Raise RejectError if that is refused, or fails."""
        step = source.step
        earlier = [progress.earlier for progress in read_slots(source)]
        edit = self._edits.get(step.id)
        if edit is not None and edit.is_outdated(earlier, source.definition):
            self.forget(step.id)
            edit = None
        if not any(earlier):
            return Turn.RUNS

        if edit is None:
            if is_input_backfilling(source.snapshot, source.plan.tables, AFTER_ALL):
                return Turn.WAITS  # The edit would be judged by a part of its rows.
            edit = self._edits[step.id] = _Edit(earlier, source.definition, list_slots_to_rerun(source))

        if not edit.slots_to_rerun:
            return Turn.RUNS
        if edit.slots_to_rerun[0] not in slots:
            return Turn.WAITS
        if not edit.refusal:
            self._advance(edit, source)
        if edit.refusal:
            raise RejectError(edit.refusal)
        return Turn.IS_RERUN

    def close(self) -> None:
        """Abandon the reruns that are in progress."""
        for step in [*self._edits]:
            self.forget(step)

    def forget(self, step: str) -> None:
        """Drop what is known about the edit of the step with this id, and its journal."""
        if (edit := self._edits.pop(step, None)) is None:
            return
        if edit.parts is not None:
            edit.parts.close()
        elif not edit.slots_to_rerun:  # A process may have been killed in the rerun of an edit that is undone now.
            self._locate_journal(step).unlink(missing_ok=True)

    def _advance(self, edit: _Edit, source: StepInput) -> None:
        parts = edit.parts or self._rerun(edit, source)
        edit.parts = None  # After an exception, the next turn begins again.
        for _ in parts:
            edit.parts = parts
            return

    def _rerun(self, edit: _Edit, source: StepInput) -> Generator[None]:
        """Yield after each part of the rows, so that the job's other steps get their turns."""
        step = source.step
        journal = self._locate_journal(step.id)
        runner = _SingleStepRunner(self._runner, step)
        _log.info("step %s has another key, input, window or first table, so its results are computed again", step.name)
        try:
            rerun = Rerun(self._lake, runner, self._version, journal, None, self._clock, limits=source.limits)
            for _ in rerun.compute_parts():
                yield

            if losses := [*rerun.find_losses()]:
                edit.refusal = _describe_refusal(step, losses)
            else:
                rerun.commit()
                _log.info("step %s has replaced its results", step.name)
        finally:
            journal.unlink(missing_ok=True)

    def _locate_journal(self, step: str) -> Path:
        if self._folder is None:
            return Path(tempfile.gettempdir()) / f"edgewater-{self._version}-{step}.notes"
        return self._folder / f"rerun-{step}.notes"


class _SingleStepRunner:
    """Hides the other steps of a job, whose results a rerun would replace too."""

    def __init__(self, runner: StepRunner, step: StepDescription) -> None:
        self._runner = runner
        self._step = step

    def describe(self) -> JobDescription:
        return JobDescription(self._runner.describe().name, (self._step,))

    def run(self, request: RunRequest) -> RunReply:
        return self._runner.run(request)


def _describe_refusal(step: StepDescription, losses: list[Loss]) -> str:
    loss = losses[0]
    reason = loss.first_failure.reason.removeprefix(format_step_prefix(step.name)).partition("\n")[0]
    remedy = "Fix the step or undo the edit"
    if can_accept(losses):
        remedy += ", or give up those results with `edgewater jobs rerun FILE --accept-failures`"
    return (
        f"step {step.name} waits, and nothing was replaced: after its edit, "
        f"{count_of(len(loss.failures), 'newly failing row')} would cost results of {loss.table}. "
        f"{remedy}. The first error: {reason}"
    )
