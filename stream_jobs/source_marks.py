"""The stream in which Kafka mappings say how far they have read, so that jobs can wait for them.

A *mark* is a row of this stream. It says that the message log has every record that had reached the mapping's topic
by the row's `ts`. Marks are ordinary batches, which the default job stores in the table of the same name.
"""

from typing import Any, NamedTuple

from edgewater.protocol.streams import MARKS

SOURCES_POSITION = "sources/marks", 0
"""The consumer position in which the lake has the state that follows from the marks."""
MARK_COLUMNS = {
    "ts": "timestamp",
    "site": "string",
    "mapping": "string",
    "stream": "string",
    "former_name": "string",
    "follows_rows": "bool",
    "is_last": "bool",
}


class Mark(NamedTuple):
    """The values of MARK_COLUMNS."""

    time_us: int
    site: str
    mapping: str
    stream: str
    former_name: str = ""
    """The mapping's name at its previous mark, if it has been renamed since."""
    follows_rows: bool = True
    """False if the mapping has certainly appended no row since its previous mark."""
    is_last: bool = False
    """Whether the mapping has been removed."""


def name_mark_producer(mapping: str) -> str:
    """Return the name that a mapping's marks have in place of a device."""
    return f"mapping.{mapping}.m"


def are_marks(stream: str, rows: Any) -> bool:
    """Return True if mappings have sent these rows as their marks. A device must not hold or release a job."""
    if stream != MARKS or not MARK_COLUMNS.keys() <= {*rows.column_names}:
        return False
    senders = zip(rows["device"].to_pylist(), rows["mapping"].to_pylist(), strict=True)
    return all(device == name_mark_producer(mapping) for device, mapping in senders)
