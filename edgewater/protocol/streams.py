"""The built-in streams and their column types.

`readings` is the default stream of functions; values that are not numbers go to `readings_text`. `dead_letters` carries
data that a device rejected itself, such as an unreadable line of a replayed file. It and `clock_corrections` are sent
as ordinary batches and written to the tables of the same names.

Any other stream is written to a table with its name in lowercase. `check_user_stream` validates such names.

Limits: the sender truncates each string of a dead letter to DEAD_LETTER_CHARACTERS_MAX.
"""

from __future__ import annotations

from collections.abc import Mapping

from edgewater.errors import RejectError, quote_value

from .names import check_stream

READINGS = "readings"
READINGS_COLUMNS: Mapping[str, str] = {"ts": "timestamp", "name": "dictionary", "value": "float64"}

READINGS_TEXT = "readings_text"
READINGS_TEXT_COLUMNS: Mapping[str, str] = {"ts": "timestamp", "name": "dictionary", "value": "dictionary"}
"""Readings that are strings, and the digits of integers that float64 cannot hold. See `reading_values.py`."""

DEAD_LETTERS = "dead_letters"
DEAD_LETTER_COLUMNS: Mapping[str, str] = {"ts": "timestamp", "payload": "string", "reason": "string", "place": "string"}
"""`ts` is when the data was rejected, `payload` is the data as text, and `place` is its origin, such as `file.csv:17`.
"""
DEAD_LETTER_CHARACTERS_MAX = 4000

DEVICE = "device"
"""The column that names each row's device, in a batch with rows of several devices or of a gateway's children."""
UNSET_CLOCK = "unset_clock"
"""An optional column in any stream. It names the device's clock if that was not yet set when the row got its `ts`, and
is null otherwise.
"""
CLOCK_CORRECTIONS = "clock_corrections"
CLOCK_CORRECTION_COLUMNS: Mapping[str, str] = {"ts": "timestamp", "clock": "string", "shift_us": "int64"}
"""At `ts` the device learned that `shift_us` must be added to the timestamps of rows whose `unset_clock` is `clock`."""

MARKS = "edgewater_marks"
"""Kafka mappings say in this stream how far they have read their topics."""

IMPORTED, REPLAYED = "import", "replay"
"""The function names that batches from imported and replayed files carry."""
FILE_FUNCTIONS = (IMPORTED, REPLAYED)

MINUTES = "readings_1m"
RESERVED_TABLES = frozenset({MINUTES, READINGS_TEXT, "skipped", DEAD_LETTERS, CLOCK_CORRECTIONS})
"""The tables that only Edgewater itself writes."""
TABLE_CHARACTERS_MAX = 63
ROW_KEY_COLUMN = "row_key"
"""The result column that holds the key as a JSON array, in results that override a key column."""
PARTIALS_SUFFIX = "_partials"
"""In queries, `<table>_partials` gives the unmerged partial aggregates of a mergeable table."""


def check_user_stream(name: str) -> str:
    """Return `name` if a function or mapping may write to a stream of that name. Otherwise raise RejectError."""
    table = check_stream(name).lower()
    if table in RESERVED_TABLES or table == MARKS:
        raise RejectError(
            f"stream {quote_value(name)} is taken: the table {table} is Edgewater's own; use another, as my_{table}"
        )
    if table == READINGS and name != READINGS:
        raise RejectError(
            f"stream {quote_value(name)} would go to the table {READINGS}; write {READINGS}, or rename it"
        )
    if table.startswith("_") or table.endswith(PARTIALS_SUFFIX) or len(table) > TABLE_CHARACTERS_MAX:
        raise RejectError(
            f"stream {quote_value(name)} cannot be a table: begin with a letter, use at most {TABLE_CHARACTERS_MAX} "
            f"characters, do not end with {PARTIALS_SUFFIX}"
        )
    return name
