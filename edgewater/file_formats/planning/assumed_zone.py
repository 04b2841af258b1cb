"""The zone of times for which neither the file nor the user names one."""

from __future__ import annotations

from msgspec.structs import replace

from edgewater.file_formats.plan import Plan

__all__ = ["assume_zone", "describe_assumed_zone", "has_assumed_zone"]


def describe_assumed_zone(zone: str) -> str:
    """Return the end of the note by which a plan says that its zone is assumed.

    These words are part of the stored format: a saved plan has no other record that its zone was assumed.
    """
    return f"they are taken as {zone} (--timezone)"


def has_assumed_zone(plan: Plan) -> bool:
    return any(note.endswith(describe_assumed_zone(plan.time.zone)) for note in plan.notes)


def assume_zone(plan: Plan, zone: str) -> Plan:
    """Return the plan with `zone`, if its own is only assumed."""
    if not has_assumed_zone(plan):
        return plan

    notes = [note.replace(describe_assumed_zone(plan.time.zone), describe_assumed_zone(zone)) for note in plan.notes]
    return replace(plan, time=replace(plan.time, zone=zone), notes=tuple(notes))
