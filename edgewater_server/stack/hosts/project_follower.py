"""In a cluster, compute the digests of the versions that `up` runs, and say which jobs this host may run.

A digest leaves out what may differ between hosts with the same project: its folder, line endings, the comments and
layout of the settings, the sections that have addresses, and passwords. See `stream_jobs/cluster/`.
"""

import os
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from edgewater.errors import EdgewaterError
from edgewater.settings.loading import load_settings
from edgewater.settings.project import read_project_timezone
from edgewater.system.shared_files.last_good_files import reading_copies
from edgewater_server.alarms.definition.rule_digests import compute_rule_digests
from edgewater_server.stack.event_labels import WARNING
from edgewater_server.stack.stack import Stack
from edgewater_server.stack.watched_files import Program, Version, list_schemas, parse_tables
from edgewater_server.stack_files.configuration import ALARM_SETTINGS
from lake.compaction.retention_policy import parse_retention
from stream_jobs.cluster import digests
from stream_jobs.cluster.digests import SETTINGS, ProjectDigests, compute_digest, remove_passwords
from stream_jobs.cluster.hosts import FIRST_HOST, has_other_hosts, read_host_name
from stream_jobs.cluster.rule_difference import RULES
from stream_jobs.worker.settings import WorkerSettings

_QUERY_FILE = re.compile(rb"""["']([\w./{}*-]*\.sql)["']""")
_QUERY_FILES_INTERVAL_S = 2.0


class ProjectFollower:
    """`list_versions` returns the running version of each watched file. Outside a cluster, every job may run."""

    def __init__(
        self, stack: Stack, list_versions: Callable[[], Mapping[Program, Version]], report: Callable[[str], None]
    ) -> None:
        self._stack = stack
        self._list_versions = list_versions
        self._report = report
        self.is_complete = False
        """Set this once all files are watched. The other hosts would stop a job that the digests lack."""
        self._is_in_cluster = self._is_further = False
        self._versions: Mapping[Program, Version] = {}
        self._query_files: dict[Program, dict[Path, bytes]] = {}
        self._read_queries_at_s = 0.0
        self._inputs: object = None
        self._own: ProjectDigests | None = None
        self._first: ProjectDigests | None = None
        self._written: ProjectDigests | None = None
        self._error = ""

    def update(self) -> None:
        """Write this host's digests if they have changed, and read the first host's."""
        stack = self._stack
        if not stack.stack_id:
            return

        try:
            self._is_further = read_host_name(stack.directory) != FIRST_HOST
            self._is_in_cluster = has_other_hosts(stack.directory)
            if self._is_in_cluster and self.is_complete:
                self._exchange_digests()
        except (EdgewaterError, OSError) as error:
            if str(error) != self._error:
                self._report(f"{WARNING} the project cannot be compared between the hosts (will retry): {error}")
            self._error = str(error)
        else:
            self._error = ""

    def _exchange_digests(self) -> None:
        stack = self._stack
        folder = stack.supervisor.copies_dir
        versions = self._list_versions()
        self._read_query_files(versions)
        versions = {
            program: replace(version, files={**version.files, **self._query_files[program]})
            for program, version in versions.items()
        }
        if (inputs := (versions, stack.is_retention_paused)) != self._inputs:
            self._own = None
            with reading_copies(folder / "worker"):  # The workers keep the settings that `up` started with.
                self._own = compute_project_digests(
                    stack.configuration.file, versions, is_retention_paused=stack.is_retention_paused
                )
            self._inputs = inputs

        if self._is_further:
            self._first = digests.read_digests(folder / digests.FIRST_FILE)
        if self._own is not None and self._own != self._written:
            digests.write_digests(folder / digests.OWN_FILE, self._own)
            self._written = self._own

    def _read_query_files(self, versions: Mapping[Program, Version]) -> None:
        """The first host reads them when a job has passed its check. Nothing checks a job that is held back."""
        is_due = self._is_further and time.monotonic() >= self._read_queries_at_s
        if is_due:
            self._read_queries_at_s = time.monotonic() + _QUERY_FILES_INTERVAL_S

        query_files: dict[Program, dict[Path, bytes]] = {}
        for program, version in versions.items():
            if program.kind != "job":
                query_files[program] = {}
            elif is_due or version is not self._versions.get(program):
                query_files[program] = _find_query_files(program.path, version)
            else:
                query_files[program] = self._query_files[program]
        self._versions, self._query_files = versions, query_files

    def may_run(self, job_file: Path) -> bool:
        if not self._is_further:
            return self.is_complete or not self._is_in_cluster
        return self._first is not None and self._first.has_job(self.get_job_digest(job_file))

    def get_job_digest(self, job_file: Path) -> str:
        """Return the digest to which the lake holds the job's processes, or "" unless this is a further host."""
        if not self._is_further or self._own is None:
            return ""
        return compute_digest(self._own.jobs.get(_name_file(job_file, self._stack.configuration.file)))


def compute_project_digests(
    settings_file: Path | None, versions: Mapping[Program, Version], *, is_retention_paused: bool = False
) -> ProjectDigests:
    """Return the digests of `versions`, with the retention and the time zone that `settings_file` gives the workers."""
    jobs = {}
    settings = Version({})
    for program, version in versions.items():
        if program.kind == "job" and not version.is_switched_off:
            zone = compute_digest(read_project_timezone(settings_file) or "UTC")
            jobs[_name_file(program.path, settings_file)] = _digest_files(version, settings_file) | {SETTINGS: zone}
        elif program.path == settings_file:
            settings = version

    tables = {} if settings_file is None else parse_tables(settings_file, settings.files.get(settings_file))
    mappings = tables.get("mappings", [])
    worker = load_settings(WorkerSettings, "worker", file=settings_file)
    values = {
        digests.ALARMS: {name: tables[name] for name in ALARM_SETTINGS if tables.get(name)},
        digests.GRANTS: tables.get("calls", []),
        digests.MAPPINGS: mappings,
        digests.ELECTED_MAPPINGS: [mapping for mapping in mappings if _has_outside_source(mapping, tables)],
        digests.RETENTION: [parse_retention(worker.retention), float(worker.log_retention_s), worker.trim_log],
    }
    parts = {part: {SETTINGS: compute_digest(remove_passwords(value))} for part, value in values.items()}
    schemas = [] if settings_file is None else list_schemas(settings_file, tables)
    receiver_files = {path: content for path, content in settings.files.items() if path not in schemas}
    parts[digests.ALARMS] |= _digest_files(replace(settings, files=receiver_files), settings_file)
    parts[RULES] = compute_rule_digests(tables, read_project_timezone(settings_file))
    settings_name = "" if settings_file is None else _name_file(settings_file, settings_file)
    return ProjectDigests(jobs, parts, settings_name, is_retention_paused)


def _find_query_files(job_file: Path, version: Version) -> dict[Path, bytes]:
    """Return the SQL files that a Python job names for `job.sql()`. Running it would show them, but `up` runs none."""
    sources = [version.files[job_file], *version.module_sources.values()] if version.modules else []
    files: dict[Path, bytes] = {}
    for literal in _QUERY_FILE.findall(b"\n".join(filter(None, sources))):
        pattern = re.sub(r"(\{\w*\}|\*)+|^(?=\.sql)", "*", literal.decode()).lstrip("/")
        paths = [*job_file.parent.glob(pattern)] or [*job_file.parent.glob(f"*/{pattern}")] or [*Path().glob(pattern)]
        files |= {path: path.read_bytes() for path in paths if path != job_file and path.is_file()}
    return files


def _has_outside_source(mapping: Mapping[str, Any], tables: Mapping[str, Any]) -> bool:
    return "kafka" in mapping or "mqtt" in mapping or "mqtt" in tables.get("mapping", {})


def _digest_files(version: Version, settings_file: Path | None) -> dict[str, str]:
    sources = {_name_file(path, settings_file): text for path, text in version.files.items() if path != settings_file}
    for script, modules in version.modules.items():
        folder = Path(_name_file(script, settings_file)).parent
        sources |= {_make_encodable((folder / name).as_posix()): text for name, text in modules.sources.items()}
    return {name: compute_digest(text) for name, text in sources.items() if text is not None}


def _name_file(path: Path, settings_file: Path | None) -> str:
    """Return the path within the project, or only the name of a file outside it."""
    project = Path(os.path.realpath(settings_file.parent if settings_file else "."))
    path = Path(os.path.realpath(path.parent), path.name)
    return _make_encodable(path.relative_to(project).as_posix() if path.is_relative_to(project) else path.name)


def _make_encodable(name: str) -> str:
    return os.fsencode(name).decode(errors="backslashreplace")
