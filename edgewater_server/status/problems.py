"""What does not work in a stack whose processes run, by its status document: one pure function for all who tell it.

`edgewater status` and `edgewater doctor` list it, `edgewater up` says it when it comes and when it is over.
**Bounds**: NAMED_MAX devices by name, the others as a count.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from edgewater.text.units import age

__all__ = ["Trouble", "troubles_of"]

NAMED_MAX = 5
DROPS_S = 60.0
"""A broker drops messages while the last one is no older."""


@dataclass(frozen=True, slots=True)
class Trouble:
    """`subject` `text`, as in: function boiler fails: ZeroDivisionError (boiler.py:7)."""

    part: str
    """The process that says so."""
    subject: str
    text: str
    count: str = ""
    """How often, where it is counted."""
    kind: str = ""
    """What makes it another trouble of the same subject, as another version of the code."""
    at_once: bool = False
    """No passing state: worth a word the first time it is seen."""
    device: str = ""
    """Whose trouble it is, where it is one device's."""
    mild: bool = False
    """All but some devices are well."""

    def __str__(self) -> str:
        return f"{self.subject} {self.text}" + (f" ({self.count})" if self.count else "")


def troubles_of(document: Mapping[str, Any]) -> list[Trouble]:
    """Those of parts that work only partly, functions, jobs, brokers and devices, in this order."""
    return [
        *_parts(document),
        *_functions(document),
        *_jobs(document),
        *_brokers(document),
        *_devices(document),
    ]


def _parts(document: Mapping[str, Any]) -> Iterator[Trouble]:
    brokers = {bridge["name"]: bridge["brokers"] for bridge in document["bridges"]}
    for one in document["processes"]:
        name, detail = one["name"], one["detail"]
        if one["state"] not in ("running", "waiting"):
            continue
        if detail:
            yield Trouble(name, name, f"does not work: {detail}")
            continue
        for broker in brokers.get(name, ()):
            if broker["state"] != "connected":
                yield Trouble(name, f"{name}: MQTT broker {broker['broker']}", f"is {broker['state']}")


def _functions(document: Mapping[str, Any]) -> Iterator[Trouble]:
    for one in document["functions"]:
        if one["last_error"]:
            count = f"{one['failed']:,} of {one['calls']:,} calls failed" if one["failed"] else ""
            text = f"fails: {one['last_error']}"
            yield Trouble(
                one["part"], f"function {one['name']}", text, count, one["version"], at_once=True, device=one["device"]
            )


def _jobs(document: Mapping[str, Any]) -> Iterator[Trouble]:
    for worker in document["workers"]:
        for one in worker["failing"]:
            yield Trouble(
                worker["name"],
                f"step {one['step']} of job {worker['job']}",
                f"fails: {one['last_error']}",
                f"{one['batches']:,} batch{'es' * (one['batches'] != 1)} in dead_letters" if one["batches"] else "",
                at_once=True,
            )


def _brokers(document: Mapping[str, Any]) -> Iterator[Trouble]:
    for one in document["brokers"]:
        if one["last_drop_at"] is not None and document["at"] - one["last_drop_at"] < DROPS_S:
            yield Trouble(one["name"], one["name"], f"drops messages: {one['last_drop']}", f"{one['dropped']:,} times")


def _devices(document: Mapping[str, Any]) -> Iterator[Trouble]:
    devices = document["devices"]
    here = {one["device"] for one in document["functions"]}
    found = []
    for one in devices["devices"]:
        subject = f"device {one['device']}"
        if one["silent"] and one["seen_at"] is not None:
            text = f"is silent: it was heard {age(document['at'] - one['seen_at'])} ago"
            text += f", and usually every {age(one['usual_s'])}" if one["usual_s"] else ""
            found.append(Trouble(one["part"], subject, text, kind="silent", device=one["device"], mild=True))
        elif one["problem"] and not one["ended"] and one["device"] not in here:
            text = f"has a problem: {one['problem']}"
            found.append(Trouble(one["part"], subject, text, device=one["device"], mild=True))
    yield from found[:NAMED_MAX]
    more = max(len(found), devices["silent"]) - NAMED_MAX
    if found and more > 0:
        yield Trouble(
            found[0].part,
            f"{more:,} more device{'s' * (more != 1)}",
            "are silent or have a problem: edgewater devices",
            mild=True,
        )
