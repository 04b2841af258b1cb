"""Warn of a change of the device registry that names a reading or a column which the lake does not have."""

from collections.abc import Mapping

from edgewater.settings.unmatched_names import UnmatchedName
from lake.devices.reading_settings import list_registry_names
from lake.names.checker import check_names, list_stream_tables, looks_like_pattern
from lake.names.references import Kind, Reference
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.views.inheritance import is_inheritable


def find_unknown_readings(
    snapshot: InternalSnapshot, changes: Mapping[str, Mapping[str, str]], *, only_mistakes: bool = False
) -> list[UnmatchedName]:
    """Return the readings and columns that `changes` (device -> key -> value) name and the lake does not have yet.

    With `only_mistakes`, a name is returned only if it is a pattern or resembles an existing name.
    """
    keys = {key for values in changes.values() for key, value in values.items() if value}
    names = {key.rpartition(".")[0] for key in keys if not is_inheritable(key)} - {""}
    for table in list_stream_tables(snapshot):
        names -= _name_columns(table, [column.name for column in snapshot.columns(table)])
    if not names:
        return []

    # The number of warnings is limited. A pattern is certainly wrong, so it comes first.
    ordered = sorted(names, key=lambda name: (not looks_like_pattern(name), name))
    unmatched = check_names(snapshot, [Reference("The change", Kind.ANY_READING, name) for name in ordered])
    if only_mistakes:
        unmatched = [warning for warning in unmatched if warning.nearest or looks_like_pattern(warning.name)]

    # A job's column takes its unit and limits from the registry too. Listing those columns can be slow.
    job_columns = _list_job_column_names(snapshot) if unmatched else set()
    return [warning for warning in unmatched if warning.name not in job_columns]


def _list_job_column_names(snapshot: InternalSnapshot) -> set[str]:
    from edgewater_server.console.dashboards.job_columns import list_job_columns  # Most commands never need it.

    names = set()
    for table in list_job_columns(snapshot):
        names |= _name_columns(table["stream"], [*table["columns"], *table["text_columns"]])
    return names


def _name_columns(table: str, columns: list[str]) -> set[str]:
    """Return the names by which the registry can mean these columns: with and without their table."""
    return {name for column in columns for name in list_registry_names(table, column)}
