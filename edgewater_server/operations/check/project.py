"""Check a whole project with the loaders and checks that `up` and its services use.

Guarantees: nothing is written to the data folder, no connection is opened, no function is called and no message is
sent. The module level of each Python file is executed, in a process of its own and with a time limit.
"""

import os
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from edgewater.errors import EdgewaterError, SettingsError
from edgewater.protocol.names import check_device
from edgewater.settings.project import find_settings_file, read_project_files, read_project_timezone
from edgewater.settings.unmatched_names import RETENTION_SETTING
from edgewater.text.durations import collect_duration_warnings
from edgewater_server.stack.settings_check import add_location
from edgewater_server.stack.up_options import UpOptions, apply_project, classify_files
from edgewater_server.stack_files.cluster_mappings import check_cluster_mappings
from edgewater_server.stack_files.configuration import StackConfig
from lake.commits import open_commits
from lake.names.checker import check_names, find_literal_patterns
from lake.names.references import Reference, list_retention_references
from lake.stores.location import LAKE_SUBFOLDER, find_lake_of
from lake.stores.object_store_url import StoreAddress, is_url
from stream_jobs.cluster.hosts import read_cluster

from .findings import Findings
from .functions import check_functions
from .isolation import run_isolated
from .jobs import CheckedJobs, check_jobs
from .project_tables import ProjectOutline, ProjectTables
from .settings import CheckedSettings, check_settings


def check_project(options: UpOptions) -> Findings:
    """Return everything that is wrong with what `up` would load with these options."""
    options = replace(options, config=find_settings_file(options.config, options.directory))
    with collect_duration_warnings() as warnings:
        findings = _check_parts(options)
    findings.warnings += [add_location(warning, options.config, "") for warning in dict.fromkeys(warnings)]
    return findings


def _check_parts(options: UpOptions) -> Findings:
    findings = Findings()
    with findings.recording_error():
        findings.warnings += StackConfig(options.config).unused_files(options.directory).values()
        options = apply_project(options)
    if not (options.config or options.files or options.functions or options.jobs):
        # A CI job that runs in the wrong folder must not pass.
        findings.errors.append("there is nothing to check; name the files, or create a project with `edgewater init`")
        return findings

    functions, job_files = _classify_each_file(options, findings)
    if options.device:
        with findings.recording_error("--device"):
            check_device(options.device)

    settings = check_settings(options.config, options.host)
    if functions or settings.has_builtin_functions:
        findings.add(check_functions(functions, options.config))
    with tempfile.TemporaryDirectory(prefix="edgewater-lake-") as scratch_lake:
        open_commits(scratch_lake, create=True).close()
        _check_with_lakes(options, job_files, settings, scratch_lake, findings)
    return findings


def _check_with_lakes(
    options: UpOptions, job_files: list[Path], settings: CheckedSettings, scratch_lake: str, findings: Findings
) -> None:
    """Check the jobs, and then what refers to their tables. The project may have no lake of its own yet."""
    lake = _find_lake(options.directory, settings, findings)
    timezone = None
    with suppress(SettingsError):  # It is among the findings of the settings.
        timezone = read_project_timezone(options.config)
    jobs = check_jobs(job_files, settings.retention_s, scratch_lake, lake, timezone)
    findings.add(jobs.findings)
    findings.add(settings.findings)
    if not settings.findings.errors:
        with findings.recording_error():
            if read_cluster(options.directory) is not None:
                check_cluster_mappings(options.config, options.directory)

    outline = ProjectOutline(scratch_lake, findings.loaded.get("functions", []), set(map(str.lower, findings.streams)))
    if lake is not None:
        with findings.recording_error(settings.locate("worker", "retention")), open_commits(lake) as commits:
            outline.other_tables.update(commits.snapshot().tables)
            commits.check_retention(settings.retention_s)

    if settings.document is not None and settings.has_alarm_settings:
        file = settings.document.path
        arguments = {
            "file": file,
            "directory": options.directory,
            "lake": lake,
            "job_tables": jobs.tables,
            "outline": outline,
        }
        with findings.recording_error():
            findings.add(
                run_isolated("edgewater_server.operations.check.alarms:check_alarms", arguments, Findings, file)
            )

    with findings.recording_error():
        useless = _explain_useless_retentions(settings, outline)
        location = settings.locate("worker", "retention")
        for table, reason in useless.items():
            findings.warnings.append(f"{location}: the retention of {table} deletes nothing: {reason}")

        expiring = [table for table in settings.retention_s if table not in useless]
        locations = dict.fromkeys(list_retention_references(RETENTION_SETTING, expiring), location)
        findings.warnings += _describe_unmatched_names(lake, scratch_lake, locations | dict(jobs.references), jobs)


def _explain_useless_retentions(settings: CheckedSettings, outline: ProjectOutline) -> dict[str, str]:
    """Return the tables with an age limit that cannot apply, each with the reason."""
    with open_commits(outline.scratch_lake) as commits:
        tables = ProjectTables(commits.snapshot(), outline.other_tables)
        reasons = {table: tables.explain_useless_retention(table) for table in settings.retention_s}
    return {table: reason for table, reason in reasons.items() if reason}


def _classify_each_file(options: UpOptions, findings: Findings) -> tuple[list[Path], list[Path]]:
    """Return the function files and the job files, without those that are missing or do not compile."""
    no_files = replace(options, files=(), functions=(), jobs=(), follows_project=False)
    single_files = [replace(no_files, functions=(file,)) for file in options.functions]
    single_files += [replace(no_files, jobs=(file,)) for file in options.jobs]
    single_files += [replace(no_files, files=(file,)) for file in options.files]

    listed = read_project_files(options.config) if options.follows_project else []
    missing = {entry.path: entry.location for entry in listed if not entry.path.exists()}

    functions: dict[Path, None] = {}
    jobs: dict[Path, None] = {}
    for single_file in single_files:
        (file,) = (*single_file.functions, *single_file.jobs, *single_file.files)
        with findings.recording_error(missing.get(file, "")):
            classified = classify_files(single_file)
            functions |= dict.fromkeys(classified.functions)
            jobs |= dict.fromkeys(classified.jobs)
    return list(functions), list(jobs)


def _find_lake(directory: Path, settings: CheckedSettings, findings: Findings) -> str | None:
    """Return the lake that `up` would use, if it is on this machine and can be read."""
    location = settings.lake or str(directory / LAKE_SUBFOLDER)
    if is_url(location):
        with findings.recording_error(settings.locate("worker", "lake")):
            StoreAddress.parse(location, os.environ)
            findings.notes.append(f"the lake {location} is in an object store, so names are not compared with it")
        return None

    try:
        lake = find_lake_of(Path(location))
        if lake is None or is_url(lake):
            return None
        with open_commits(lake) as commits:
            commits.snapshot()
    except (EdgewaterError, OSError) as error:
        findings.warnings.append(f"names are not compared with the lake, which cannot be read: {error}")
        return None
    return os.path.abspath(lake)  # A user's file may change the current folder.


def _describe_unmatched_names(
    lake: str | None, scratch_lake: str, locations: Mapping[Reference, str], jobs: CheckedJobs
) -> list[str]:
    references = [reference for reference in locations if not jobs.will_exist(reference)]
    # Before the first start, any name but a pattern may still come.
    find_unmatched = find_literal_patterns if lake is None else check_names
    with open_commits(lake or scratch_lake) as commits:
        unmatched = find_unmatched(commits.snapshot(), references)

    location_by_name = {(reference.job, reference.name): location for reference, location in locations.items()}
    return [f"{location_by_name.get((name.job, name.name), lake)}: {name}" for name in unmatched]
