"""The zone of times for which neither the file nor the user names one."""

from __future__ import annotations

from msgspec.structs import replace

from edgewater.file_formats.plan import Plan
from edgewater.protocol.fixed_phrases import describe_assumed_zone, is_assumed_zone_note


def has_assumed_zone(plan: Plan) -> bool:
    return any(is_assumed_zone_note(note, plan.time.zone) for note in plan.notes)


def assume_zone(plan: Plan, zone: str) -> Plan:
    """Return the plan with `zone`, if its own is only assumed."""
    if not has_assumed_zone(plan):
        return plan

    notes = [note.replace(describe_assumed_zone(plan.time.zone), describe_assumed_zone(zone)) for note in plan.notes]
    return replace(plan, time=replace(plan.time, zone=zone), notes=tuple(notes))
