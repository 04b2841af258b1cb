"""Decide what alarms ask of a target on a host whose rules for it differ from the first host's. This module is pure.

That host cannot know which `set` the first would choose, so all of them lapse. Nor can it tell when the alarm of a
differing rule ends, so a stored `force` stays.
"""

import json
from datetime import datetime

import msgspec

from stream_jobs.cluster.rule_difference import RuleDifference

from .tables import ControlRequest, Source, Verdict
from .target import Target
from .wanted import Demand, Demands

_DIFFERING_CONTROL = (
    "the host that runs the alarms now has other settings for this control than the first host, so it sends nothing; "
    "start the first host, or pull the project on the others"
)
_UNKNOWN = ""
"""The value of a lapsed `set` whose rule differs. It only has to be other than the default."""


def refuse_request(request: ControlRequest, now: datetime) -> ControlRequest:
    """Return the verdict for a control whose own table differs. Even Off might reach another machine."""
    return msgspec.structs.replace(request, verdict=Verdict.REFUSED, reason=_DIFFERING_CONTROL, judged_at=now)


def restrict_demands(target: Target, demands: Demands, difference: RuleDifference) -> Demands:
    """Return what applies to `target`, given the `demands` of the rules that agree."""
    record = target.record
    first_forces = difference.first_forces.get(record.control)
    if first_forces is None:
        return demands

    values = {rule: target.control.parse_value(value) for rule, value in first_forces.items()}
    if record.source == Source.FORCE and record.wanted is not None:
        values[record.rule] = record.wanted

    forces = list(demands.forces)
    for rule, device in json.loads(record.forced_by or "[]"):
        if rule in difference.rules and rule in values:
            forces.append(Demand(values[rule], rule, device))
    ranks = {rule: rank for rank, rule in enumerate(first_forces)}
    forces.sort(key=lambda demand: (ranks.get(demand.rule, -1), demand.device))

    # The stored alarms must stay in `set_by`, or the time that `set_for` counts would begin anew.
    sets = [*demands.sets, *demands.lapsed]
    for rule, device in json.loads(record.set_by or "[]"):
        if rule in difference.rules:
            sets.append(Demand(_UNKNOWN, rule, device))
    return Demands(forces, [], [demand._replace(has_differing_rules=True) for demand in sets])
