"""Print a `DeadLetterSummary` as JSON.

Usage: `python -m edgewater_server.fleet.controller.dead_letter_reader LAKE UNIX_TIME...`
"""

import sys
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

import msgspec

from edgewater.errors import EdgewaterError
from edgewater.protocol.names import CHILD_SEPARATOR
from lake.commits import open_commits
from lake.dead_letters.search import summarize_reason

from .dead_letters import DeadLetterSummary

_HISTORY = timedelta(days=1)
_REASON_CHARACTERS_MAX = 250
_NEW_LETTERS_SQL = """
    SELECT split_part(device, ?, 1) AS agent, arg_max(reason, received_at) AS reason
    FROM dead_letters
    WHERE device IS NOT NULL AND received_at >= ?
    GROUP BY device, job
    HAVING min(received_at) >= ?
    ORDER BY max(received_at)
"""


def summarize_dead_letters(location: str, stage_starts: Sequence[float]) -> DeadLetterSummary:
    """Find the new dead letters since each of these times. Those of a child count for its gateway.

    A dead letter is not new if its device had one from the same job, or likewise from no job, in the day before. The
    revision may be the fix for those.
    """
    reasons: dict[float, dict[str, str]] = {}
    with open_commits(location) as lake:
        snapshot = lake.snapshot(merged=False)
        for started_at in stage_starts:
            since = datetime.fromtimestamp(started_at, UTC)
            rows = snapshot.query(_NEW_LETTERS_SQL, [CHILD_SEPARATOR, since - _HISTORY, since]).dicts()
            reasons[started_at] = {
                row["agent"]: summarize_reason(row["reason"])[:_REASON_CHARACTERS_MAX] or "no reason" for row in rows
            }
    return DeadLetterSummary(reasons)


if __name__ == "__main__":
    try:
        summary = summarize_dead_letters(sys.argv[1], [float(argument) for argument in sys.argv[2:]])
        sys.stdout.buffer.write(msgspec.json.encode(summary))
    except (EdgewaterError, OSError) as error:
        sys.exit(str(error))
