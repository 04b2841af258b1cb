"""Build the data of the overview page (problems and throughput) from a stack's status document."""

from collections.abc import Iterable
from typing import NotRequired, TypedDict, cast, final

from edgewater.status.dead_letter_watch import DEAD_LETTERS
from edgewater.status.unread_topics import UnreadTopicEntry
from edgewater_server.status.dead_letter_warnings import list_suggested_commands
from edgewater_server.status.report_types import (
    AlertEntry,
    BridgeStats,
    DeviceCounts,
    HostEntry,
    OpenAlarm,
    StackSummary,
    StatusReport,
    WarningEntry,
    WorkerStats,
)

from .delays import Delay

ALARMS_SHOWN = 10
_DEFAULT_JOB = "readings"
"""The job that writes incoming rows unchanged. Other jobs derive tables from the same rows."""
_DEAD_LETTER_KINDS = ("job", "mapping", "messages", DEAD_LETTERS)


class OverviewProblem(TypedDict):
    """A problem, with the `device` that it concerns and whether it concerns a `job`. `level` is "bad" or "warn"."""

    level: str
    title: str
    text: str
    device: str
    job: bool
    since: float | None


class OverviewNotice(WarningEntry):
    """A warning or a note. One about dead letters has the commands that its text suggests."""

    dead_letter_commands: NotRequired[list[str]]


class LogFlow(TypedDict):
    """The rate of rows into the log, and its history."""

    rows_per_s: float | None
    past: list[float | None]


class LakeFlow(LogFlow):
    """The rate of rows into the lake, with the workers' lag in records and the median age of new rows."""

    behind: int
    fresh_s: float | None
    dead_letters: int | None


@final
class Overview(TypedDict):
    """The data of the overview page. `needs` are the problems, `parts` the processes and `places` the addresses."""

    at: float
    directory: str
    state: str
    needs: list[OverviewProblem]
    warnings: list[OverviewNotice]
    notes: list[OverviewNotice]
    unread_topics: list[UnreadTopicEntry]
    delays: list[Delay]
    alarm_rules: int
    alarms_open: int
    open_alarms: list[OpenAlarm]
    has_lake: bool
    devices: DeviceCounts
    log: LogFlow
    lake: LakeFlow
    hosts: list[HostEntry]
    parts: list[dict[str, object]]
    places: list[dict[str, str]]
    alarms: list[AlertEntry]


@final
class EmptyOverview(TypedDict):
    """The data of the overview page if there is no status. `nothing` says why."""

    at: float
    directory: str
    state: str
    nothing: str
    delays: list[Delay]


def list_problems(document: StatusReport) -> list[OverviewProblem]:
    """Return the problems that `edgewater status` reports, worst first."""
    workers = {item["name"] for item in document["workers"]}
    problems: list[OverviewProblem] = []
    for problem in document["problem_details"]:
        title, _, text = problem["text"].partition(": ")
        problems.append(
            {
                "level": "warn" if problem["mild"] else "bad",
                "title": title,
                "text": text,
                "device": problem["device"],
                "job": problem["kind"] == "table" or problem["part"] in workers,
                "since": problem["since"],
            }
        )
    return sorted(problems, key=lambda item: item["level"] != "bad")


def _add_commands(warning: WarningEntry) -> OverviewNotice:
    notice = cast("OverviewNotice", warning.copy())
    if warning["kind"] in _DEAD_LETTER_KINDS and (commands := list_suggested_commands(warning["text"])):
        notice["dead_letter_commands"] = commands
    return notice


def get_row_rates(document: StatusReport) -> tuple[float | None, float | None]:
    """Return the rows per second into the message log and into the lake. A rate is None if no service reports it."""
    return _sum_rates(document["bridges"]), _sum_rates(_list_ingest_workers(document))


def _list_ingest_workers(document: StatusReport) -> list[WorkerStats]:
    workers = document["workers"]
    return [worker for worker in workers if worker["job"] == _DEFAULT_JOB] or workers


def _sum_rates(services: Iterable[BridgeStats | WorkerStats]) -> float | None:
    rates = [service["rows_per_s"] for service in services if service["rows_per_s"] is not None]
    return sum(rates) if rates else None


def build_overview(document: StatusReport) -> Overview:
    """Return the overview, without the history and delays that `StatusPoller` adds."""
    workers = _list_ingest_workers(document)
    stack = document["stack"]
    devices = document["devices"]
    into_log, into_lake = get_row_rates(document)
    freshness = [item["freshness_p50_s"] for item in workers if item["freshness_p50_s"] is not None]
    return {
        "at": document["at"],
        "directory": document["directory"],
        "state": "" if stack is None else stack["state"],
        "needs": list_problems(document),
        "warnings": [_add_commands(warning) for warning in document["warnings"]],
        "notes": [_add_commands(note) for note in document["notes"]],
        "unread_topics": document["unread_topics"],
        "delays": [],
        "alarm_rules": document["alarm_rules"],
        "alarms_open": document["alarms_open"],
        "open_alarms": document["open_alarms"],
        "has_lake": "transaction" in document["lake"],
        "devices": {
            "known": devices["known"],
            "silent": devices["silent"],
            "with_backlog": devices["with_backlog"],
            "with_problem": devices["with_problem"],
            "with_stuck_call": devices["with_stuck_call"],
            "with_dropped_rows": devices["with_dropped_rows"],
            "backlog_batches": devices["backlog_batches"],
            "backlog_bytes": devices["backlog_bytes"],
        },
        "log": {"rows_per_s": into_log, "past": []},
        "lake": {
            "rows_per_s": into_lake,
            "behind": sum(item["lag_records"] or 0 for item in workers),
            "fresh_s": max(freshness) if freshness else None,
            "dead_letters": document["lake"].get("dead_letters"),
            "past": [],
        },
        "hosts": document["hosts"],
        "parts": [
            {
                "name": process["name"],
                "state": process["state"],
                "detail": process["detail"],
                "since": process["since"],
                "restarts": process["restarts"],
                "memory_bytes": process["memory_bytes"],
            }
            for process in document["processes"]
        ],
        "places": [] if stack is None else _list_addresses(stack),
        "alarms": document["alarms"][-ALARMS_SHOWN:][::-1],
    }


def _list_addresses(stack: StackSummary) -> list[dict[str, str]]:
    addresses = [
        ("MQTT", stack["mqtt_url"]),
        *(("HTTP", url) for url in stack["http_urls"]),
        ("log", stack["bootstrap_servers"]),
        ("lake", stack["lake"]),
    ]
    return [{"name": name, "place": address} for name, address in addresses if address]
