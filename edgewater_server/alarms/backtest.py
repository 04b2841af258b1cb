"""`edgewater alarms test`: what the alarms of a file would have been over the rows that the lake has.

Limits are judged by the code that judges them later. Silences are pauses between rows as they came: of a pipeline that
was away nothing is known here, so its pauses count too. Queries are asked as of now.

**Delivery**: nothing is written and nobody is told. **Bounds**: the readings since the time that is asked for
are read once for the limits, and once for each alarm of silence.
"""

from __future__ import annotations

from collections import defaultdict
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from .config import Rules
from .config_types import Known
from .occurrence import Current
from .query_rules import answer_of
from .threshold_rules import Limits

if TYPE_CHECKING:
    from lake.commits import Commits

__all__ = ["past_alarms"]

_PAUSES = """SELECT device, came, next_came FROM (
    SELECT device, came, lead(came) OVER (PARTITION BY device ORDER BY came) AS next_came, max(came) OVER () AS newest
    FROM (SELECT DISTINCT device, received_at AS came FROM readings WHERE received_at >= ?))
    QUALIFY epoch(coalesce(next_came, newest) - came)
        > coalesce(?::DOUBLE, greatest(30, 4 * median(epoch(next_came - came)) OVER (PARTITION BY device)))"""


def past_alarms(lake: Commits, rules: Rules, known: Known, since: datetime) -> list[Current]:
    """Those that began with rows received from `since` on, as they began."""
    snapshot, limits, now = lake.snapshot(), Limits(defaultdict(dict), since), datetime.now(UTC)
    limits.use(rules.alarms.values(), known)
    found = [one for judged in limits.look(snapshot, now) for one in judged.found]
    for alarm in rules.alarms.values():
        if alarm.kind == "asked":
            found += answer_of(snapshot, alarm, known, now)
        if alarm.kind == "silence" and "readings" in snapshot.tables:
            pauses = snapshot.query(_PAUSES, [since, alarm.silent_s]).arrow().to_pylist()
            found += [
                Current(alarm, row["device"], "", row["came"], row["next_came"])
                for row in pauses
                if alarm.watches(row["device"], known(row["device"]))
            ]
    return sorted(found, key=lambda one: one.since)
