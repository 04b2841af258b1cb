"""Check for tables that stand side by side, each with a time column of its own, as historians export trends."""

from __future__ import annotations

from edgewater.errors import quote_value

from .evidence import Evidence, list_names, option_answer


def check_time_groups(evidence: Evidence) -> None:
    """Ask before values get the times of another column than the one in front of them."""
    plan = evidence.plan
    if evidence.options.columns or plan.name_indexes or len(plan.time.indexes) > 1:
        return
    chosen = plan.time.indexes[0]
    starts = [column.index for column in evidence.columns if column.is_kind("moment")]
    ends = [*starts[1:], len(evidence.columns)]
    groups = {
        start: [column for column in evidence.numeric_plans if start < column.index < end]
        for start, end in zip(starts, ends, strict=False)
    }
    if chosen not in groups or not groups[chosen] or len(set(map(len, groups.values()))) > 1:
        return
    for start, values in groups.items():
        if any(row.cells[start] != row.cells[chosen] for row in evidence.rows):
            subject = f"the times of {list_names(values)} seem to be in {quote_value(evidence.columns[start].name)}"
            own = [column.name for column in groups[chosen]]
            answer = option_answer("columns", own, "import only these; then do the same for each other time column")
            evidence.ask("times", subject, [answer], f"all values are at {quote_value(evidence.columns[chosen].name)}")
            return
