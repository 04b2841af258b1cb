"""Report a member of a consumer group that does no work because its assignment does not complete."""

from edgewater.text.units import format_duration

REPORTED_AFTER_S = 30.0


def describe_assignment_wait(since_s: float | None, now_s: float) -> str:
    """Return a problem for the status if the wait that began at `since_s` is unusually long, or else ""."""
    if since_s is None or now_s < since_s + REPORTED_AFTER_S:
        return ""
    duration = format_duration(now_s - since_s)
    return f"has waited {duration} for its share of the partitions; check the message log, and look for a slow step"
