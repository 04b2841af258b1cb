"""The view `readings_all`: the rows of `readings` and `readings_text`, each with a `value` or a `text`.

A series macro sees only the rows that it is given, and a sensor of numbers reports `unavailable` as a text.
"""

from edgewater.protocol.streams import READINGS, READINGS_TEXT

READINGS_ALL = "readings_all"

_ORIGIN = 'function, epoch, seq, "row", received_at, unset_clock'
READINGS_ALL_SQL = f"""
    SELECT ts, device, name, value, NULL::VARCHAR AS text, {_ORIGIN} FROM {READINGS}
    UNION ALL SELECT ts, device, name, NULL::DOUBLE AS value, value AS text, {_ORIGIN} FROM {READINGS_TEXT}
"""  # noqa: S608 - constants
