"""Collect the warnings of all services, and print each one once in `edgewater up`.

The warnings are about settings that match nothing (see `edgewater.settings.unmatched_names`), about tables of jobs
that are far behind or incomplete, about devices whose clock is far off, about topic settings that the log does not
report, and about a status that cannot be shared. A full disk, a lasting service alert and a notice are warnings too.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from edgewater.errors import quote_value
from edgewater.settings.unmatched_names import WARNINGS_MAX, UnmatchedName, find_nearest
from edgewater.status.base import Status
from edgewater.status.brokers import MqttStatus, describe_refusal, is_warning
from edgewater.status.decoding import DEVICES_SUFFIX
from edgewater.status.ingest import DevicesStatus, SourceStatus, WrongClockEntry
from edgewater.status.jobs import WorkerStatus
from edgewater.status.services import UpStatus
from edgewater.system.notices import NOTICES_MAX
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration
from stream_jobs.kafka_connection import format_unreported_warning

from .observation import StackObservation
from .report_types import ProcessStatus, StatusReport, TableEntry, WarningEntry
from .service_alerts import parse_alerts
from .service_health import is_disk_full

__all__ = [
    "WarningWatch",
    "collect_notices",
    "collect_warnings",
    "list_disk_warnings",
    "list_table_warnings",
    "make_warning",
]

DELAY_S = 4.0
"""A warning is printed when it outlasts the next check, since the first rows with the name may be on their way."""
_ALERT = "alert"
"""The kind of warning for a service alert that still holds. `up` has printed it as an alert."""
_SAVED_FILE = "file"
"""The kind of warning for a saved file that is not in effect. `stack/auto_reload.py` prints these itself."""


def make_warning(part: str, kind: str, name: str, text: str, job: str = "") -> WarningEntry:
    """Return a warning or a note of the service `part` that concerns no setting."""
    return {"part": part, "setting": "", "kind": kind, "name": name, "nearest": "", "job": job, "text": text}


def _get_running_files(observation: StackObservation) -> dict[str, Status]:
    return {
        service: file
        for service, file in observation.files.items()
        if observation.alive.get(service) and file.state != "stopped"
    }


def collect_notices(observation: StackObservation, level: str) -> list[WarningEntry]:
    """Return the running services' notices of one level (see `edgewater.system.notices`), each once."""
    entries: dict[tuple[str, str], WarningEntry] = {}
    for service, file in _get_running_files(observation).items():
        notices = [notice for notice in file.notices if notice["level"] == level]
        for notice in notices[:NOTICES_MAX]:
            entry = make_warning(service, notice["kind"], notice["name"], notice["text"], notice.get("job", ""))
            entries.setdefault((notice["kind"], notice["name"]), entry)
    return [*entries.values()]


def collect_warnings(observation: StackObservation) -> list[WarningEntry]:
    """Return the warnings of the running services for the status document, each once."""
    files = _get_running_files(observation)
    jobs = {file.job for file in files.values() if isinstance(file, WorkerStatus)}
    declared = {table for file in files.values() for table in file.declared_tables}
    warnings: dict[tuple[str, str, str], WarningEntry] = {}
    for service, file in files.items():
        for entry in (file.warnings or ())[:WARNINGS_MAX]:
            warning = UnmatchedName(**entry)
            if warning.job and warning.job not in jobs:
                continue  # The views of a job stay in the lake after the job is removed.
            if warning.kind == "table" and warning.is_missing:
                if warning.name in declared:
                    continue  # A table is created with its first row.
                warning = replace(warning, nearest=find_nearest(warning.name, [*declared, warning.nearest]))
            warnings.setdefault(
                (warning.setting, warning.kind, warning.name),
                {
                    "part": service,
                    "setting": warning.setting,
                    "kind": warning.kind,
                    "name": warning.name,
                    "nearest": warning.nearest,
                    "job": warning.job,
                    "text": str(warning),
                },
            )

    saved_files = [
        make_warning("up", _SAVED_FILE, entry["path"], entry["warning"])
        for file in files.values()
        if isinstance(file, UpStatus)
        for entry in file.saved_files
    ]
    clocks = {
        entry["device"]: _describe_wrong_clock(service, entry)
        for service, file in observation.select_alive(DevicesStatus).items()
        for entry in file.wrong_clocks[:WARNINGS_MAX]
    }
    log_warnings = [*_list_unreported_settings(files), *_list_sharing_warnings(observation, files)]
    notices = collect_notices(observation, "warning")
    alerts = [*_list_lasting_alerts(files), *_list_refused_clients(files)]
    return [*saved_files, *alerts, *notices, *warnings.values(), *clocks.values(), *log_warnings]


def _list_refused_clients(files: Mapping[str, Status]) -> list[WarningEntry]:
    """Return a warning for each of the first clients that keep being refused or cut off, perhaps rightly."""
    warnings = []
    for service, file in files.items():
        clients = file.refused_clients if isinstance(file, MqttStatus) else ()
        for client in clients:
            if is_warning(client):
                text = f"{service} {describe_refusal(client)} ({count_of(client['count'], 'time')})"
                warnings.append(make_warning(service, "client", client["address"], text))
    return warnings[:WARNINGS_MAX]


def _list_lasting_alerts(files: Mapping[str, Status]) -> list[WarningEntry]:
    """Return a warning for each service with an alert that still holds, such as a certificate that is not renewed."""
    warnings = []
    for service, file in files.items():
        if texts := [alert.text for alert in parse_alerts(service, file) if alert.at_s is None]:
            warnings.append(make_warning(service, _ALERT, "", f"{service}: {texts[0]}"))
    return warnings


def list_disk_warnings(observation: StackObservation, processes: list[ProcessStatus]) -> list[WarningEntry]:
    """Warn of a full disk while the services still write their status, which is usually kept in memory.

    It is no problem by itself, because root may use reserved space. A service that cannot write reports that.
    """
    if not is_disk_full(observation) or any(process["state"] == "stale" for process in processes):
        return []
    text = f"the disk of {observation.directory} is full ({observation.free_bytes:,} bytes free); free some space"
    return [make_warning("", "disk", "stack", text)]


def _list_unreported_settings(files: Mapping[str, Status]) -> list[WarningEntry]:
    """Return one warning for all services, if any relies on topic settings that it could not check."""
    by_service = {
        service: file.unreported_topic_settings for service, file in files.items() if isinstance(file, SourceStatus)
    }
    if not (settings := sorted({name for names in by_service.values() for name in names})):
        return []
    return [
        {
            "part": min(service for service, names in by_service.items() if names),
            "setting": "[kafka_client] accept_unreported_settings",
            "kind": "topic setting",
            "name": ",".join(settings),
            "nearest": "",
            "job": "",
            "text": format_unreported_warning(settings),
        }
    ]


def _list_sharing_warnings(observation: StackObservation, files: Mapping[str, Status]) -> list[WarningEntry]:
    texts = {
        service: f"other machines cannot see the status of {service}: {problem}"
        for service, file in files.items()
        if (problem := file.sharing_problem) and observation.get_remote_service(service) is None
    }
    if observation.cluster is not None and observation.cluster.warning:
        texts[""] = observation.cluster.warning
    return [
        {"part": name, "setting": "status", "kind": "service", "name": name, "nearest": "", "job": "", "text": text}
        for name, text in texts.items()
    ]


def _describe_wrong_clock(service: str, entry: WrongClockEntry) -> WarningEntry:
    device = entry["device"]
    offset_s = entry["offset_s"]
    offset = f"{format_duration(abs(offset_s))} {'ahead of' if offset_s > 0 else 'behind'}"
    return {
        "part": service.removesuffix(DEVICES_SUFFIX),
        "setting": "clock",
        "kind": "device",
        "name": device,
        "nearest": "",
        "job": "",
        "text": f"the clock of device {quote_value(device)} is {offset} the server's; check its time and time zone",
    }


def list_table_warnings(tables: list[TableEntry]) -> list[WarningEntry]:
    """Return a warning for each table with notes. They are not problems, since an incomplete range stays for good."""
    return [
        {
            "part": table["part"],
            "setting": f"job {table['job']}",
            "kind": "results",
            "name": table["table"],
            "nearest": "",
            "job": table["job"],
            "text": f"table {table['table']} of job {table['job']}: {table['notes']}",
        }
        for table in tables
        if table["notes"]
    ]


@dataclass(slots=True)
class _ActiveWarning:
    since_s: float
    is_printed: bool = False


class WarningWatch:
    """Turns successive observations into one line when a warning appears and one when it clears. Notes get one."""

    def __init__(self) -> None:
        self._active: dict[tuple[str, str, str], _ActiveWarning] = {}
        self._printed_notes: set[tuple[str, str]] = set()

    def update(self, now: StackObservation, document: StatusReport, now_s: float) -> list[str]:
        """Return the lines to print. `document` is the status document of `now`."""
        lines = []
        current = {
            (entry["setting"], entry["kind"], entry["name"]): entry
            for entry in document["warnings"]
            if entry["kind"] not in (_SAVED_FILE, _ALERT)
        }
        for key, entry in current.items():
            active = self._active.setdefault(key, _ActiveWarning(now_s))
            if not active.is_printed and now_s >= active.since_s + DELAY_S:
                active.is_printed = True
                lines.append(f"warning: {entry['text']}")
        for key in [key for key in self._active if key not in current]:
            if not self._active[key].is_printed:
                del self._active[key]
            elif _has_every_service_checked(now, document):
                del self._active[key]
                setting, kind, name = key
                prefix = f"{setting}, " if setting else ""
                lines.append(f"warning cleared: {prefix}{kind} {quote_value(name)}")
        for note in document["notes"]:
            if (note["kind"], note["name"]) not in self._printed_notes:
                self._printed_notes.add((note["kind"], note["name"]))
                lines.append(f"note: {note['text']}")
        return lines


def _has_every_service_checked(now: StackObservation, document: StatusReport) -> bool:
    """Return False while a service restarts: its warnings, and the tables that it declares, are unknown then."""
    return all(
        process["state"] in ("running", "waiting", "standby") and now.files[process["name"]].warnings is not None
        for process in document["processes"]
        if process["restarts"] is not None  # It is a child of `up`.
    )
