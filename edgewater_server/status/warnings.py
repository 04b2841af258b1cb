"""Collect the warnings, alerts and notes of all services, and add those that no single service can know."""

import re
import shlex
from collections.abc import Iterator, Mapping

import msgspec

from edgewater.settings.unmatched_names import WARNINGS_MAX, UnmatchedName, find_nearest
from edgewater.status.base import Status, UnmatchedNameEntry
from edgewater.status.conditions import Condition, make_warning
from edgewater.status.ingest import SourceStatus
from edgewater.status.jobs import WorkerStatus
from edgewater.status.services import LowDiskEntry, UpStatus
from stream_jobs.cluster.hosts import qualify_name
from stream_jobs.kafka.connection import format_unreported_warning

from .command_options import find_directory_options
from .disk_space import list_low_disks
from .observation import StackObservation
from .report_types import ProcessStatus
from .service_health import find_full_status_disk

_RESEND_COMMAND = re.compile(r"`(edgewater alarms resend [^`]*)`")


def collect_warnings(observation: StackObservation) -> list[Condition]:
    """Return the running services' conditions that are no problems, each once."""
    files = {name: file for name, file in observation.select_alive(Status).items() if file.state != "stopped"}
    jobs = {file.job for file in files.values() if isinstance(file, WorkerStatus)}
    declared = {table for file in files.values() for table in file.declared_tables}

    warnings: dict[str, Condition] = {}
    for service, file in files.items():
        status = msgspec.structs.replace(file, warnings=[*_select_unmatched_names(file, jobs, declared)])
        if observation.get_remote_service(service) is not None or observation.get_running_up() is not None:
            status.sharing_problem = None  # Its status has arrived after all, or `_find_sharing_note` covers it.
        for warning in status.find_warnings(service):
            warnings.setdefault(warning.display_key, _complete_commands(status.add_start(warning), observation))
    return [*warnings.values(), *_find_log_warnings(observation, files), *_find_sharing_note(observation, files)]


def _complete_commands(warning: Condition, observation: StackObservation) -> Condition:
    """Add `--dir` to the commands for refused exports. Only the reader knows whether they need it."""
    if warning.kind != "export" or not (options := find_directory_options(observation)):
        return warning
    text = _RESEND_COMMAND.sub(lambda match: f"`{match[1]} {shlex.join(options)}`", warning.text)
    return msgspec.structs.replace(warning, text=text)


def _find_sharing_note(observation: StackObservation, files: Mapping[str, Status]) -> Iterator[Condition]:
    """Give one note if `up` cannot use the topic, which it needs only beside other services."""
    if observation.get_running_up() is None:
        return
    problems = [file.sharing_problem for name, file in files.items() if observation.get_remote_service(name) is None]
    if problem := next(filter(None, [*problems, observation.sharing_problem]), ""):
        text = f"`up` and any other services of its log cannot see each other's status: {problem}"
        yield make_warning("up", "service", "up", text, "note", setting="status")


def _select_unmatched_names(status: Status, jobs: set[str], declared: set[str]) -> Iterator[UnmatchedNameEntry]:
    for entry in (status.warnings or ())[:WARNINGS_MAX]:
        name = UnmatchedName(**entry)
        if name.job and name.job not in jobs:
            continue  # The views of a job stay in the lake after the job is removed.

        if name.kind != "table" or not name.is_missing:
            yield entry
        elif name.name not in declared:  # A declared table is created with its first row.
            yield entry | {"nearest": find_nearest(name.name, [*declared, name.nearest])}


def _find_log_warnings(observation: StackObservation, files: Mapping[str, Status]) -> Iterator[Condition]:
    """Warn once of the topic settings that any service could not check, and of a skipped record of shared status."""
    unreported = {
        name: file.unreported_topic_settings for name, file in files.items() if isinstance(file, SourceStatus)
    }
    if settings := sorted({name for names in unreported.values() for name in names}):
        part = min(service for service, names in unreported.items() if names)
        text = format_unreported_warning(settings)
        setting = "[kafka_client] accept_unreported_settings"
        yield make_warning(
            part, "topic setting", ",".join(settings), text, setting=setting, since=files[part].started_at
        )

    if observation.cluster is not None and observation.cluster.warning:
        yield make_warning("", "service", "", observation.cluster.warning, setting="status")


def find_disk_warnings(observation: StackObservation, processes: list[ProcessStatus]) -> Iterator[Condition]:
    """Raise an alert for each disk that is low on space, while the remedies still work.

    A full one is no problem by itself, because root may use reserved space. A service that cannot write reports that.
    """
    is_stale = any(process["state"] == "stale" for process in processes)
    reported_as_problem = find_full_status_disk(observation) if is_stale else None
    own = list_low_disks(disk for disk in observation.disks if disk != reported_as_problem)
    if not observation.hosts:
        yield from (_make_disk_alert(disk, disk["holds"], disk["text"]) for disk in own)

    for host in observation.hosts:
        up = observation.get_status(qualify_name("up", host.name), UpStatus) or UpStatus()
        for disk in own if host.is_own else up.low_disks or ():
            yield _make_disk_alert(disk, qualify_name(disk["holds"], host.name), f"host {host.name}: {disk['text']}")


def _make_disk_alert(disk: LowDiskEntry, name: str, text: str) -> Condition:
    # The key stays the same as the disk fills, also in the problem that replaces this alert.
    version = "critical" if disk["is_critical"] else "low"
    return make_warning("", "disk", name, text, "alert", cause="full", version=version)
