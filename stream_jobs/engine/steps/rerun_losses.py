"""Find the stored results that a rerun would lose to rows that fail for the first time.

Such a row costs results if it had one, or if its key ends up with fewer. A result records only the key and the time of
its row, so it counts for all rows that share those.
"""

import json
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from edgewater.protocol.fixed_phrases import parse_rejecting_table
from edgewater.protocol.streams import ROW_KEY_COLUMN
from edgewater.protocol.time_units import datetime_to_us
from lake.transaction_log.regions import EVERYTHING
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN

from .protocol import Failure
from .results import Difference, list_result_keys, name_result_keys
from .row_labels import KEY
from .step_input import StepInput


@dataclass(frozen=True, slots=True)
class Loss:
    """The `failures` that cost results of `table`, and how many rows the whole rerun removes and adds there."""

    table: str
    failures: list[Failure]
    removed: int
    added: int
    has_new_results: bool

    @property
    def first_failure(self) -> Failure:
        return min(self.failures, key=lambda failure: failure.time_us or 0)

    @property
    def has_rejections(self) -> bool:
        """Whether some results do not fit the table."""
        return any(parse_rejecting_table(failure.reason) for failure in self.failures)


def can_accept(losses: Sequence[Loss]) -> bool:
    """Return False if a table takes none of the new results. It would be emptied, and reject all later ones too."""
    return all(loss.has_new_results or not loss.has_rejections for loss in losses)


def list_new_failures(letters: pa.Table, stored: Iterable[Failure]) -> list[Failure]:
    """Return the failures of the new dead `letters` whose rows have none among the `stored` ones."""
    payloads = set()
    by_place: dict[tuple[str | None, int | None], list[Failure]] = {}
    for earlier in stored:
        payloads.add(earlier.payload)
        by_place.setdefault((earlier.key, earlier.time_us), []).append(earlier)

    new_failures = []
    for letter in letters.select(["payload", "reason", ROW_KEY_COLUMN, ROW_TS_COLUMN]).to_pylist():
        time_us = datetime_to_us(letter[ROW_TS_COLUMN])
        failure = Failure(letter["payload"], letter["reason"], key=letter[ROW_KEY_COLUMN], time_us=time_us)
        if failure.payload in payloads:  # This finds the row even if the step has another key now.
            continue
        if not any(_is_repeat(failure, earlier) for earlier in by_place.get((failure.key, failure.time_us), ())):
            new_failures.append(failure)
    return new_failures


def _is_repeat(failure: Failure, earlier: Failure) -> bool:
    """Compare two failures of one key and time. The input may have gained or lost columns between them."""
    if parse_rejecting_table(failure.reason) or parse_rejecting_table(earlier.reason):
        # The payload is a result, whose values change with the code.
        return failure.reason.partition("\n")[0] == earlier.reason.partition("\n")[0]

    row: Mapping[str, Any] = json.loads(failure.payload)
    earlier_row: Mapping[str, Any] = json.loads(earlier.payload)
    return all(row[name] == earlier_row[name] for name in row.keys() & earlier_row.keys())


def find_loss(
    source: StepInput,
    table: str,
    differences: Iterable[Difference],
    failures: Sequence[Failure],
    input_keys: Collection[str],
    *,
    has_new_results: bool,
) -> Loss | None:
    """Return what the new `failures` cost in `table`, if anything. `input_keys` are the keys that the rerun has met."""
    failures = [failure for failure in failures if parse_rejecting_table(failure.reason) in ("", table)]
    if not failures:
        return None

    failed_places = {(failure.key, failure.time_us) for failure in failures}
    failed_times = {failure.time_us for failure in failures}
    removed: Counter[str] = Counter()
    added: Counter[str] = Counter()
    removed_places = set()
    for difference in differences:
        if difference.added.num_rows:
            added.update(name_result_keys(source, difference.added))
        for key, time_us in _list_places(difference.removed):
            removed[key] += 1
            if (key, time_us) in failed_places or (key not in input_keys and time_us in failed_times):
                removed_places.add((key, time_us))

    former_keys = [key for key in removed if key not in input_keys]
    positions = _find_comparable_positions(source, table, former_keys)
    if former_keys and not _shares_keys(source, input_keys, positions):
        positions = []  # The input has other devices now, or other names for them, so only the totals can be compared.
    keys = {*removed, *added, *(failure.key for failure in failures)}
    groups = {key: _project_key(key, positions) for key in keys}
    had_result = {(groups[key], time_us) for key, time_us in removed_places}
    lost: Counter[str] = Counter()
    for key in {*removed, *added}:
        lost[groups[key]] += removed[key] - added[key]

    costly = []
    for failure in failures:
        group = groups[failure.key]
        if (group, failure.time_us) in had_result or lost[group] > 0:
            costly.append(failure)
    return Loss(table, costly, removed.total(), added.total(), has_new_results) if costly else None


def _list_places(results: pa.Table) -> Iterable[tuple[str, int]]:
    if not results.num_rows:
        return ()
    return zip(results[KEY].to_pylist(), results[ROW_TS_COLUMN].cast(pa.int64()).to_pylist(), strict=True)


def _find_comparable_positions(source: StepInput, table: str, former_keys: Sequence[str]) -> list[int]:
    """Return the positions in the step's key for which all stored results have values.

    `former_keys` have results but no rows. If the key has changed, they have nulls for its new columns.
    """
    if former_keys and any(column.name == ROW_KEY_COLUMN for column in source.committed.stored_columns(table)):
        return []  # A stored key does not say which columns it was made of.

    former_values = [json.loads(key) for key in former_keys]
    positions = range(len(source.step.key))
    return [position for position in positions if all(values[position] is not None for values in former_values)]


def _shares_keys(source: StepInput, input_keys: Collection[str], positions: Sequence[int]) -> bool:
    """Return True if one of `input_keys` has stored results, going by the `positions` in the key."""
    stored = {_project_key(key, positions) for key in list_result_keys(source, EVERYTHING[0])}
    return any(_project_key(key, positions) in stored for key in input_keys)


def _project_key(key: str | None, positions: Sequence[int]) -> str:
    assert key is not None
    values = json.loads(key)
    return json.dumps([values[position] for position in positions])
