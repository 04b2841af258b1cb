"""Keep the end calls that must wait for the last alarm of their target.

A held call is stored as finished.

Limits: HELD_MAX different calls for each target. Beyond that, the oldest is given up.
"""

from collections.abc import Iterable

from .table import CallRecord, CallTarget

HELD_MAX = 1000


class HeldCalls:
    """The held calls of each target. The caller stores the records that go in or come out."""

    def __init__(self, records: Iterable[CallRecord]) -> None:
        self._targets: dict[CallTarget, list[CallRecord]] = {}
        for record in records:
            self._targets.setdefault(record.target, []).append(record)

    def hold(self, record: CallRecord) -> list[tuple[CallRecord, str, str]]:
        """Keep `record`, and return the calls that make room for it, each with its outcome and the reason."""
        record.held = True
        held = sorted([*self._targets.get(record.target, ()), record], key=lambda item: item.call)
        self._targets[record.target] = held

        equal = [item for item in held if item.arguments == record.arguments]
        if len(equal) > 1:
            equal[-1].owed |= equal[0].owed
            dropped = equal[0], "superseded", f"call {equal[-1].call} is newer"
        elif len(held) > HELD_MAX:
            dropped = held[0], "expired", f"more than {HELD_MAX} different ends were held back"
        else:
            return []

        held.remove(dropped[0])
        dropped[0].held = False
        return [dropped]

    def release(self, target: CallTarget) -> list[CallRecord]:
        """Stop holding the calls of `target`, and return them, oldest first."""
        records = self._targets.pop(target, [])
        for record in records:
            record.held = False
        return records

    def list_targets(self) -> list[CallTarget]:
        return [*self._targets]
