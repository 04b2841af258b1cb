"""What the overview says of a stack, made of its status document: what needs a look, and whether rows get through."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from edgewater_server.status.problems import troubles_of

__all__ = ["needs_of", "overview_of", "rates_of"]

ALARMS_SHOWN = 10
_OF_READINGS = "readings"
"""The job that lands rows as they came; other jobs make tables from them."""


def needs_of(document: Mapping[str, Any]) -> list[dict[str, Any]]:
    """What `edgewater status` names as problems, worst first: `level`, `title`, `text`, and the `device`, or whether
    it is a `job`, that it is of."""
    known = {str(trouble): trouble for trouble in troubles_of(document)}
    workers = {one["name"] for one in document["workers"]}
    found = []
    for problem in document["problems"]:
        trouble = known.get(problem)
        title, _, text = problem.partition(": ")
        device = "" if trouble is None else trouble.device
        level = "warn" if trouble is not None and trouble.mild else "bad"
        found.append(
            {
                "level": level,
                "title": title,
                "text": text,
                "device": device,
                "job": trouble is not None and trouble.part in workers,
            }
        )
    return sorted(found, key=lambda one: one["level"] != "bad")


def rates_of(document: Mapping[str, Any]) -> tuple[float | None, float | None]:
    """Rows a second into the log and into the lake; None where nobody says."""
    return _sum(document["bridges"]), _sum(_landing(document))


def _landing(document: Mapping[str, Any]) -> list[dict[str, Any]]:
    workers: list[dict[str, Any]] = document["workers"]
    return [one for one in workers if one["job"] == _OF_READINGS] or workers


def _sum(parts: Iterable[Mapping[str, Any]]) -> float | None:
    rates = [one["rows_per_s"] for one in parts if one["rows_per_s"] is not None]
    return sum(rates) if rates else None


def overview_of(document: Mapping[str, Any]) -> dict[str, Any]:
    """The values of the page, but for times that only who looks again and again knows."""
    landing, stack = _landing(document), document["stack"] or {}
    into_log, into_lake = rates_of(document)
    fresh = [one["freshness_p50_s"] for one in landing if one["freshness_p50_s"] is not None]
    devices = {name: value for name, value in document["devices"].items() if name != "devices"}
    return {
        "at": document["at"],
        "directory": document["directory"],
        "state": stack.get("state", ""),
        "needs": needs_of(document),
        "warnings": document["warnings"],
        "alarms_open": document["alarms_open"],
        "devices": devices,
        "log": {"rows_per_s": into_log},
        "lake": {
            "rows_per_s": into_lake,
            "behind": sum(one["lag_records"] or 0 for one in landing),
            "fresh_s": max(fresh) if fresh else None,
            "dead_letters": document["lake"].get("dead_letters"),
        },
        "parts": [
            {name: one[name] for name in ("name", "state", "detail", "since", "restarts", "memory_bytes")}
            for one in document["processes"]
        ],
        "places": [
            {"name": name, "place": place}
            for name, place in (
                ("MQTT", stack.get("mqtt_url")),
                *(("HTTP", url) for url in stack.get("http_urls", ())),
                ("log", stack.get("bootstrap_servers")),
                ("lake", stack.get("lake")),
            )
            if place
        ],
        "alarms": document["alarms"][-ALARMS_SHOWN:][::-1],
    }
