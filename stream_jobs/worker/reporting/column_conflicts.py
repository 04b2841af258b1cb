"""Say under which name a job has a reading, if the job keeps other values in that reading's column of `wide`."""

from edgewater.errors import quote_value
from edgewater.settings.unmatched_names import WARNINGS_MAX
from edgewater.status.notices import Notice
from lake.derived.pinned_columns import read_pins
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.wide_view import WIDE, apply_pins


def list_column_conflicts(snapshot: InternalSnapshot) -> list[Notice]:
    """Return a note for each of the first WARNINGS_MAX contested names."""
    if WIDE in snapshot.tables:
        return []
    columns = snapshot.wide_columns()
    by_name = {column.name.lower(): column for column in columns}
    texts = {}
    for entry in snapshot.catalog:
        pins = read_pins(snapshot, entry.name)
        contested = [pin for pin in pins if by_name.get(pin.name.lower(), pin).source != pin.source]
        own_names = {column.source: column.name for column in apply_pins(columns, pins, "")} if contested else {}
        for pin in contested:
            rival = by_name[pin.name.lower()]
            texts[pin.name.lower()] = (
                f"queries get {rival.describe()}, but {entry.name} of job {entry.job_name} keeps {pin.describe()} and "
                f"has the others as {quote_value(own_names[rival.source])}"
            )
    return [
        {
            "level": "note",
            "kind": "column",
            "name": name,
            "text": f"the column {quote_value(name)} of wide has two meanings: {text}",
        }
        for name, text in sorted(texts.items())[:WARNINGS_MAX]
    ]
