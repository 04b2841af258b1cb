"""Scenarios in which something happens to steps while their latest results are not committed."""

from collections.abc import Sequence
from itertools import count

from . import operations as op

_ALL_SLOTS = 0xFFFF
_LATE = op.Send("readings", "a", (op.Reading(1_500_000, "heat", 3.0),), hold=True)
_SUMS = """SELECT device, time_bucket(INTERVAL '1 minute', ts) AS ts, count(*)::DOUBLE AS value FROM t5 GROUP BY ALL"""
_FOLD = op.Definition("t5", "fold", "keyed", source="readings")
_SCORE = op.Definition("t6", "score", "keyed", source="readings", version=1)

EVENTS: dict[str, list[op.Operation]] = {
    "rerun": [op.Rerun("steps", op.Wait(1))],
    "replay": [_LATE],
    "two owners": [op.Assign((_ALL_SLOTS, _ALL_SLOTS)), op.Step(1), _LATE, op.Step(0), op.Step(1)],
    "handover": [op.Assign((0, _ALL_SLOTS)), op.Step(1)],
    "kill": [op.Restart()],
    "kill before a commit": [_LATE, op.Step(0, kill="before commit", spared_commits=1)],
    "kill after a commit": [_LATE, op.Step(0, kill="after commit", spared_commits=1)],
    "power cut": [op.LoseHeld(), op.Restart()],
    "power cut after the rows' commit": [op.CommitHeld(), op.LoseHeld(), op.Restart()],
    "power cut that spares the results": [op.LoseHeld(spares_results=True), op.Restart()],
    "deleted file": [op.CommitHeld(), op.LoseHeld()],
    "deletion": [op.Delete("readings", "a", 2_000_000, 3_000_000)],
    "erasure": [op.Erase("b")],
}


def build_uncommitted_scenario(events: Sequence[str]) -> list[op.Operation]:
    """Return a scenario with a `key=` step, a query of its results, and a stored step."""
    seconds = count(1)

    def send() -> list[op.Operation]:
        row = op.Reading(next(seconds) * 1_000_000, "heat", 3.0)
        return [op.Send("readings", device, (row,), hold=True) for device in "ab"]

    operations = [op.SetCommitDelay(3600), op.Assign((_ALL_SLOTS, 0)), *send()]
    operations += [op.Deploy("steps", (_FOLD, _SCORE)), op.Deploy("sums", (op.Definition("t7", _SUMS),)), op.Step(0)]
    for event in events:
        operations += [*send(), op.Step(0), *EVENTS[event], op.Settle()]
    return [*operations, *send(), op.Settle(), op.Wait(3600), op.Settle()]
