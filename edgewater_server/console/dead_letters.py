"""Dead letters for a page: the newest ones together by their reason, and one of them as it came.

**Bounds**: LETTERS_MAX of the newest; a payload as `edgewater dead-letters show` shows it.
"""

from __future__ import annotations

from typing import Any

from lake.dead_letters.search import Wanted, dead_letter, dead_letters, payload_lines
from lake.snapshot import Snapshot

__all__ = ["LETTERS_MAX", "letter_text", "letters_by_reason"]

LETTERS_MAX = 1000


def letters_by_reason(snapshot: Snapshot) -> dict[str, Any]:
    """Groups of one reason and job, the newest first, and how many letters there are in all."""
    if "dead_letters" not in snapshot.tables:
        return {"groups": [], "shown": 0, "count": 0}
    letters, count = dead_letters(snapshot, Wanted(), LETTERS_MAX)
    groups: dict[tuple[str, str | None], dict[str, Any]] = {}
    for one in letters:
        reason = (one["reason"] or "").strip().partition("\n")[0]
        at = None if one["received_at"] is None else one["received_at"].timestamp()
        group = groups.setdefault(
            (reason, one["job"]),
            {"reason": reason, "job": one["job"], "newest": one["id"], "last": at, "count": 0, "devices": set()},
        )
        group["count"] += 1
        group["devices"].add(one["device"])
    shown = [{**group, "devices": sorted(group["devices"] - {None})} for group in groups.values()]
    return {"groups": shown, "shown": len(letters), "count": count}


def letter_text(snapshot: Snapshot, identifier: str) -> str:
    """The whole reason and the payload. RejectError: there is no such letter."""
    found = dead_letter(snapshot, identifier)
    return "\n".join([(found["reason"] or "").strip(), "", *payload_lines(found["payload"])])
