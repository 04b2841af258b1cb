"""The retention horizons of a stateful step, at which each key keeps a checkpoint so that its totals survive."""

from collections.abc import Collection, Mapping

import msgspec

from lake.derived.horizons import find_horizon, find_next_cutoff
from lake.derived.plan import Plan
from lake.snapshots.progress import Progress, ProgressStore, Retention


def list_horizons(plan: Plan, retentions: Mapping[str, Retention], now_us: int) -> tuple[int, ...]:
    """Return the horizon that is due now, followed by the later ones until just after `now_us`."""
    ages = {table: retention.age_s for table, retention in retentions.items() if retention.age_s}
    if not ages:
        return ()

    due = find_horizon(plan, {table: find_next_cutoff(age_s, now_us) for table, age_s in ages.items()})
    horizons = {due}
    for table, age_s in ages.items():
        cutoff = find_next_cutoff(age_s, now_us)
        while cutoff <= now_us:
            cutoff = find_next_cutoff(age_s, cutoff + age_s * 1_000_000)
            horizons.add(max(due, find_horizon(plan, {table: cutoff})))
    return tuple(sorted(horizons))


def group_slots(store: ProgressStore, step: str, slots: Collection[int]) -> dict[int, list[int]]:
    """Return `slots` by their horizon, which can differ between slots that had different owners."""
    groups: dict[int, list[int]] = {}
    for slot in sorted(slots):
        progress = store.read_progress(step, slot) or Progress()
        groups.setdefault(progress.horizon, []).append(slot)
    return groups


def group_shares(store: ProgressStore, step: str, slots: Collection[int]) -> list[list[int]]:
    """Return the groups of `slots` that have the same horizon, and have dealt with the same edits."""
    groups: dict[tuple[int, bytes], list[int]] = {}
    for slot in sorted(slots):
        progress = store.read_progress(step, slot) or Progress()
        groups.setdefault((progress.horizon, msgspec.json.encode(progress.earlier)), []).append(slot)
    return [*groups.values()]
