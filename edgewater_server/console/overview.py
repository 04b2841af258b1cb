"""Build the data of the overview page (problems and throughput) from a stack's status document."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from edgewater_server.status.problems import find_problems

__all__ = ["build_overview", "get_row_rates", "list_problems"]

ALARMS_SHOWN = 10
_DEFAULT_JOB = "readings"
"""The job that writes incoming rows unchanged. Other jobs derive tables from the same rows."""


def list_problems(document: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the problems that `edgewater status` reports, worst first.

    Each has a `level`, `title` and `text`, the `device` that it concerns, and whether it concerns a `job`.
    """
    details_by_text = {str(details): details for details in find_problems(document)}
    workers = {item["name"] for item in document["workers"]}
    problems = []
    for problem in document["problems"]:
        details = details_by_text.get(problem)
        title, _, text = problem.partition(": ")
        device = "" if details is None else details.device
        level = "warn" if details is not None and details.mild else "bad"
        problems.append(
            {
                "level": level,
                "title": title,
                "text": text,
                "device": device,
                "job": details is not None and details.part in workers,
            }
        )
    return sorted(problems, key=lambda item: item["level"] != "bad")


def get_row_rates(document: Mapping[str, Any]) -> tuple[float | None, float | None]:
    """Return the rows per second into the message log and into the lake. A rate is None if no service reports it."""
    return _sum_rates(document["bridges"]), _sum_rates(_list_ingest_workers(document))


def _list_ingest_workers(document: Mapping[str, Any]) -> list[dict[str, Any]]:
    workers: list[dict[str, Any]] = document["workers"]
    return [worker for worker in workers if worker["job"] == _DEFAULT_JOB] or workers


def _sum_rates(services: Iterable[Mapping[str, Any]]) -> float | None:
    rates = [service["rows_per_s"] for service in services if service["rows_per_s"] is not None]
    return sum(rates) if rates else None


def build_overview(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the overview, without the history and start times that `StatusPoller` adds."""
    workers = _list_ingest_workers(document)
    stack = document["stack"] or {}
    into_log, into_lake = get_row_rates(document)
    freshness = [item["freshness_p50_s"] for item in workers if item["freshness_p50_s"] is not None]
    devices = {name: value for name, value in document["devices"].items() if name != "devices"}
    return {
        "at": document["at"],
        "directory": document["directory"],
        "state": stack.get("state", ""),
        "needs": list_problems(document),
        "warnings": document["warnings"],
        "alarms_open": document["alarms_open"],
        "devices": devices,
        "log": {"rows_per_s": into_log},
        "lake": {
            "rows_per_s": into_lake,
            "behind": sum(item["lag_records"] or 0 for item in workers),
            "fresh_s": max(freshness) if freshness else None,
            "dead_letters": document["lake"].get("dead_letters"),
        },
        "parts": [
            {name: item[name] for name in ("name", "state", "detail", "since", "restarts", "memory_bytes")}
            for item in document["processes"]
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
