"""Move a stopped stack to the Kafka and the bucket that its settings name.

The log's records are not copied, since they would get new times of receipt. They are written to the lake, whose
deduplication state then lets the devices' sessions continue in the new log.

Guarantees: nothing is deleted. Each part is set aside only when it has been moved, so the move can be run again after
an interruption.
"""

import time
from collections.abc import Callable
from pathlib import Path

from edgewater.errors import RetryError, StopError
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.files.durable_folders import make_folder, sync_folder
from edgewater.text.plurals import count_of
from edgewater_server.operations.backup.restore import upload_lake
from edgewater_server.stack.kept_versions import KeptVersions
from edgewater_server.stack.last_run import LastRun
from edgewater_server.stack.migration_check import (
    find_leftover_lake,
    find_leftover_log,
    is_followed,
    read_topic_ids,
)
from edgewater_server.stack.settings_check import load_sections
from edgewater_server.stack.up_options import UpOptions, classify_files
from edgewater_server.stack_files.configuration import StackConfig
from edgewater_server.stack_files.data_folder import BEFORE_MIGRATION, ignore_data_in_git
from edgewater_server.stack_files.manifest import format_problems, list_contents
from lake.backup import EarlierCopy, find_damage
from lake.commits import open_commits
from lake.stores.location import has_lake
from lake.stores.object_store_url import is_url
from lake.transaction_log.identity import open_storage
from lake.user_transactions.commit import commit_pending_rows
from stream_jobs.cluster.hosts import require_first_host

from .log_drain import MovingStack, drain_log


def migrate(options: UpOptions, report: Callable[[str], None]) -> None:
    """Move what is left to move. Raise StopError if the stack runs, or a target or a job cannot be used."""
    require_first_host(options.directory)
    options = classify_files(options)
    configuration = StackConfig(options.config)
    configuration.check()
    load_sections(options.config)
    stack = MovingStack(options.directory, configuration=configuration, on_event=report)
    if not (options.directory / "run").is_dir():
        raise StopError(f"{options.directory} is not the directory of a stack; name that with --dir")
    if not configuration.external_log and not is_url(stack.lake):
        raise StopError(
            "the settings name nothing to move to; set bootstrap_servers in [kafka_client], an s3:// lake in [worker], "
            "or both (docs/operator/hosted.md)"
        )

    last_run = LastRun(stack.directory)
    with stack:
        last_run.keep()
        # Other commands find the lake by this status, unless the folder still has its own.
        location = stack.lake if is_url(stack.lake) else str(Path(stack.lake).absolute())
        StatusFile(stack.supervisor.run_dir, "up").write(UpStatus(state="stopped", lake=location))
        ignore_data_in_git(stack.directory)
        try:
            KeptVersions(stack.directory).forget_settings()  # They name the old log and lake.
            _move_parts(stack, options.jobs, report)
            if has_lake(stack.lake):
                last_run.keep(moved_lake=stack.lake)
        except (OSError, RetryError) as error:
            raise StopError(f"the move is not complete: {error}; fix that and run the command again") from error


def _move_parts(stack: MovingStack, job_files: tuple[Path, ...], report: Callable[[str], None]) -> None:
    stack.check_targets()
    log = find_leftover_log(stack)
    lake = find_leftover_lake(stack)
    source = str(lake or stack.lake)
    must_drain = log is not None and is_followed(log, source)

    is_uploaded = lake is not None and has_lake(stack.lake)
    if is_uploaded and (must_drain or _read_version(source) != _read_version(stack.lake)):
        raise StopError(
            f"there is already a lake at {stack.lake}; name an empty location in [worker] lake, or move {lake} away if "
            "it is no longer in use"
        )

    if must_drain:
        records = drain_log(stack, source, job_files)
        report(f"the tables have everything in the log, after {count_of(records, 'more record')}")
    if log is not None:
        _retire_log(stack, log, report)

    if lake is not None:
        if not is_uploaded:
            _copy_lake(stack, lake, report)
        report(f"the tables are at {stack.lake}; the old ones are in {_set_aside(stack, lake)}")
    if log is None and lake is None:
        report("nothing is left to move")


def _read_version(lake: str) -> tuple[str, int]:
    with open_commits(lake) as commits:
        return commits.lake_id, commits.progress().transaction


def _retire_log(stack: MovingStack, log: Path, report: Callable[[str], None]) -> None:
    if topics := sorted(name for name in read_topic_ids(log) if not name.startswith(("edgewater", "__"))):
        report(f"warning: these topics are not copied to Kafka: {', '.join(topics)}")

    # `backup` takes the log's output for a sign that there is a log to copy.
    if (output := stack.supervisor.log_path("log")).exists():
        _set_aside(stack, output)
    # A log in a place of its own may be on another disk. The lake no longer follows it, so it can stay there.
    if log.resolve() == (stack.directory / "log").resolve():
        log = _set_aside(stack, stack.directory / "log")
    report(f"new rows go to {stack.configuration.external_log}; the old log is in {log}")


def _copy_lake(stack: MovingStack, lake: Path, report: Callable[[str], None]) -> None:
    """Verify and upload the lake's current files, through a copy of hard links like that of a backup."""
    staging = stack.supervisor.copies_dir / "migration"  # The stack removes this folder, also after a crash.
    make_folder(staging)
    with open_commits(lake) as commits:
        commit_pending_rows(commits)
        pinned = commits.pin_for_backup()

    report(f"checking the tables, and copying them to {stack.lake}")
    pinned.copy_states(staging / "lake")
    copied = pinned.copy_to(staging / "lake", EarlierCopy(lake, {}), report)
    if problems := list(find_damage(staging / "lake")):
        raise StopError(
            f"the lake {lake} was not moved, because it is damaged; `edgewater lake doctor --deep` says how to "
            f"repair it\n{format_problems(problems)}"
        )

    _, files = list_contents(staging, {f"lake/{path}": checksum for path, checksum in copied.checksums.items()})
    upload_lake(staging, files, open_storage(stack.lake))
    if _read_version(str(lake)) != _read_version(stack.lake):
        raise StopError(
            f"another program wrote to {lake} while it was copied; stop that program, empty {stack.lake}, and run the "
            "command again"
        )


def _set_aside(stack: MovingStack, path: Path) -> Path:
    target = stack.directory / BEFORE_MIGRATION / path.name
    if target.exists():
        target = target.with_name(f"{path.name}-{time.time_ns()}")
    make_folder(target.parent)
    path.rename(target)
    sync_folder(target.parent)
    sync_folder(path.parent)
    return target
