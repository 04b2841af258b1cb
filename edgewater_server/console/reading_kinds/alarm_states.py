"""Find the states in which readings have raised an alarm, so that the pages can mark them.

Limits: the newest ALARMS_MAX alarms of the period count. An alarm stores its number but not its text, so a text is
looked up in `readings_text`, and is not found once it has expired there.
"""

from collections import defaultdict

from edgewater.protocol.streams import READINGS_TEXT
from edgewater_server.alarms.definition.config_types import RuleKind
from edgewater_server.alarms.tracking.table import ALARMS
from lake.snapshots.internal_snapshot import InternalSnapshot

from .macro_input import Reading, Series
from .periods import Period, format_time, query_rows
from .states import TEXT_CHARACTERS_MAX

ALARMS_MAX = 1000


def query_alarm_states(
    snapshot: InternalSnapshot, readings: list[Reading], period: Period
) -> defaultdict[Reading, set[str]]:
    """Return each reading's states that began an alarm which was open in `period`, named as in `query_states()`."""
    states = defaultdict[Reading, set[str]](set)
    if not readings or ALARMS not in snapshot.tables:
        return states

    series = Series(readings)
    sql = f"""FROM (SELECT *, reading AS name FROM {ALARMS}) WHERE {series.build_filter("since", 0, period.end_s + 1)}
        AND (state = 'raised' OR until >= {format_time(period.start_s)}) ORDER BY alarm DESC LIMIT {ALARMS_MAX}"""  # noqa: S608 - quoted

    text_starts = set()
    for alarm in query_rows(snapshot, sql):
        if alarm["kind"] != RuleKind.THRESHOLD or alarm.get("stream"):
            continue
        reading = alarm["device"], alarm["name"]
        if alarm["value"] is None:
            text_starts.add((reading, alarm["since"].timestamp()))
        else:
            states[reading].add(str(alarm["value"]).removesuffix(".0"))
    if not text_starts:
        return states

    times = sorted({at_s for _, at_s in text_starts})
    sql = f"""SELECT device, name, ts, left(value, {TEXT_CHARACTERS_MAX}) AS state FROM {READINGS_TEXT}
        WHERE {series.build_filter("ts", times[0], times[-1] + 1)}
        AND ts IN ({", ".join(map(format_time, times))}) AND value IS NOT NULL"""  # noqa: S608 - quoted
    for row in query_rows(snapshot, sql):
        reading = row["device"], row["name"]
        if (reading, row["ts"].timestamp()) in text_starts:
            states[reading].add(row["state"])
    return states
