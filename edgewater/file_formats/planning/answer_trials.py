"""Try each answer to a question before it is asked, so that only answers that work, and that differ, are offered."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec

from edgewater import limits
from edgewater.errors import SettingsError, StopError
from edgewater.file_formats.plan import FileOptions, FilePosition, Plan
from edgewater.file_formats.reading.reader import read_batches

from .ambiguity import Answer, Question, apply_answer
from .column_roles import assign_column_roles
from .columns import AmbiguousFileError
from .plan_description import format_timestamp, format_zoned_timestamp

CELLS_MAX = 50_000
"""A larger file is not planned again for each answer. Its answers are tried on its profile, and always asked."""
_BYTES_MAX = limits.MIB // 4
_SAMPLE_ROWS = 2


class _Trial(NamedTuple):
    """An answer that works. `plan` is None if the user must supply a value or another question follows."""

    answer: Answer
    plan: Plan | None = None


def try_answers(
    path: Path, options: FileOptions, ambiguity: AmbiguousFileError, plan_with: Callable[[FileOptions], Plan]
) -> Question | Answer:
    """Return the question with the answers that work and their sample rows, or an answer if there is no real choice.

    Raises:
        StopError: No answer works. The message is that of the first one.
    """
    survey = ambiguity.survey
    is_small = survey.rows * len(survey.columns) <= CELLS_MAX if survey else path.stat().st_size <= _BYTES_MAX

    trials: list[_Trial] = []
    errors: list[Exception] = []
    for answer in ambiguity.answers:
        plan = None
        try:
            if answer.value and is_small:
                plan = plan_with(apply_answer(options, answer.field, answer.value))
            elif answer.value and survey is not None and answer.field != "header_line":
                plan = assign_column_roles(survey, apply_answer(options, answer.field, answer.value), [])
        except AmbiguousFileError as following:
            if following.subject == ambiguity.subject:
                # This answer leaves the question open. One that leads to another question still works.
                continue
        except (SettingsError, StopError) as error:
            errors.append(error)
            continue
        trials.append(_Trial(answer, plan))

    if not trials:
        raise errors[0] if errors else StopError(f"{path}: {ambiguity.subject}")

    first = trials[0].answer
    # An acceptance is the user's to give, and so is the only answer that a question came with.
    is_open = (
        first.value and first.field != "accept" and len(ambiguity.answers) > 1 and not getattr(options, first.field)
    )
    if is_small and is_open and all(_give_same_readings(path, trials[0].plan, other.plan) for other in trials[1:]):
        return first

    answers = [msgspec.structs.replace(answer, rows=tuple(_sample_rows(path, plan))) for answer, plan in trials]
    return Question(subject=f"{path}: {ambiguity.subject}", answers=tuple(answers))


def _give_same_readings(path: Path, first: Plan | None, other: Plan | None) -> bool:
    if first is None or other is None:
        return False
    mine, others = ([(batch.numbers, batch.texts) for batch in read_batches(plan, path)] for plan in (first, other))
    return mine == others


def _sample_rows(path: Path, plan: Plan | None) -> Iterator[tuple[str, ...]]:
    if plan is None:
        return
    zone = plan.time.zone
    batch = next(read_batches(plan, path, FilePosition(), size=50), None)
    for part in batch.numbers[:1] if batch is not None else []:
        device = () if part.device is None else (part.device,)
        for index in range(min(_SAMPLE_ROWS, len(part.ts_us))):
            value = f"{part.values[index]:.15g}"
            ts_us = part.ts_us[index]
            time = format_timestamp(ts_us) if zone == "UTC" else format_zoned_timestamp(ts_us, zone)
            yield time, *device, part.names[part.codes[index]], value
