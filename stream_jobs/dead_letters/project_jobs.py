"""Find the jobs that a replay needs among the files of the project.

Only a file's code knows the name of its job. So the job files are run in their order, until all jobs are found.
"""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from edgewater.errors import StopError
from edgewater.protocol.fixed_phrases import parse_failed_step
from edgewater.settings.project import ProjectFile, read_project_files, read_project_timezone
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.jobs.file_detection import detect_file_kinds
from stream_jobs.jobs.job import DEFAULT_JOB, Job
from stream_jobs.jobs.loader import load_job
from stream_jobs.worker.positions.upgrade_offsets import Positions


def find_needed_jobs(
    snapshot: InternalSnapshot, positions: Positions, letters: Sequence[Mapping[str, Any]]
) -> set[str]:
    """Return the current names of the users' jobs that have rejected `letters`, or must get their rows."""
    job_ids = {letter["job"] for letter in letters if letter["job"] is not None}
    if any(map(_may_be_new_to_all_jobs, letters)):
        # Replayed rows go straight to the lake, so the steps that read the log would never see them.
        job_ids.update(entry.job for entry in snapshot.catalog if entry.kind == "batch")
        job_ids.update(job for (job, _), position in positions.items() if position.topic_id)

    names = {entry.job: entry.job_name for entry in snapshot.catalog}
    return {names.get(job_id, job_id) for job_id in job_ids - {DEFAULT_JOB}}


def _may_be_new_to_all_jobs(letter: Mapping[str, Any]) -> bool:
    is_from_log = letter["offset"] is not None
    return is_from_log and letter["job"] in (None, DEFAULT_JOB) and not parse_failed_step(letter["reason"])


def load_project_jobs(settings_file: Path | None, names: Collection[str]) -> list[Job]:
    """Return those of the named jobs that the project has. Raise StopError if a broken file may hold another."""
    timezone = read_project_timezone(settings_file)
    jobs: dict[str, Job] = {}
    errors = []
    for entry in read_project_files(settings_file):
        try:
            job = load_job(entry.path, timezone, with_version=True) if _holds_job(entry) else None
        except StopError as error:
            errors.append(error)
            continue

        if job is not None and job.name in names:
            jobs.setdefault(job.name, job)
        if len(jobs) == len(names):
            return [*jobs.values()]

    if errors:
        missing = min(name for name in names if name not in jobs)
        raise StopError(f"nothing was replayed, because job {missing} is in no file that can be loaded: {errors[0]}")
    return [*jobs.values()]


def _holds_job(entry: ProjectFile) -> bool:
    """Decide without running the file, because a device's functions may need its hardware."""
    if entry.key == "files":
        return "job" in detect_file_kinds(entry.path)
    return entry.key == "jobs"
