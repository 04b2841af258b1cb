"""The commands `edgewater jobs list|rename|delete|release`, which work on the lake's catalog and need no job file."""

import argparse
import contextlib
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.cli.confirmation import add_yes_option, confirm
from edgewater.errors import RetryError, StopError
from edgewater.text.plurals import count_of
from edgewater.text.tables import align_columns, escape_text
from edgewater.text.units import format_duration
from lake.cli.shared_options import DIRECTORY, add_command, add_json_option, open_selected_commits, print_json
from stream_jobs.kafka.log_address import add_credential_options, resolve_log_connection

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot
    from stream_jobs.engine.management import JobDeletion


def add_catalog_commands(commands: Any) -> None:
    """Add `list`, `rename`, `delete` and `release` to `edgewater jobs`."""
    add_json_option(
        add_command(
            commands,
            "list",
            _run_list,
            "list the tables of all jobs, with their refresh, lag and errors",
            "  edgewater jobs list\n  edgewater jobs list --json\n",
            "`lag` is the time since the stored rows were last up to date, or how far the backfill of a step is. "
            "Results before `horizon` do not change.",
        )
    )
    rename = add_command(
        commands,
        "rename",
        _run_rename,
        "give a job a new name, under which it keeps its tables, state and position",
        "  edgewater jobs rename meters billing\n",
        "Afterwards, write the new name in the job's file.",
    )
    rename.add_argument("old", metavar="OLD", help="the job's current name")
    rename.add_argument("new", metavar="NEW", help="its new name")
    delete = add_command(
        commands,
        "delete",
        _run_delete,
        "remove a job's definitions and state, and release its hold on the log",
        "  edgewater jobs delete meters\n  edgewater jobs delete meters --data --yes\n",
        "Stop the job's process first. Its tables keep their rows unless you add --data.",
    )
    delete.add_argument("name", metavar="NAME", help="the job's name, see `edgewater jobs list`")
    delete.add_argument("--data", action="store_true", help="also drop the job's tables")
    add_yes_option(delete)
    delete.add_argument(
        "--bootstrap-servers",
        default="",
        metavar="HOST:PORT,...",
        help="address of the message log that has the job's consumer group (default: the log that runs in --dir)",
    )
    add_credential_options(delete)
    release = add_command(
        commands,
        "release",
        _run_release,
        "stop waiting for a Kafka mapping that is gone",
        "  edgewater jobs release orders\n  edgewater jobs release orders --site north\n",
        "Windows and idle keys then go on without it. If it returns, its backlog is late, and jobs wait for it again.",
    )
    release.add_argument("mapping", metavar="MAPPING", help="the mapping's name, as `edgewater status` gives it")
    release.add_argument("--site", default="", metavar="NAME", help="its `site` in [mapping], if it has one")


def _run_release(arguments: argparse.Namespace) -> None:
    from stream_jobs.engine.sources.changes import release_source

    with open_selected_commits(arguments) as lake:
        release_source(lake, arguments.site, arguments.mapping)
    print(f"jobs no longer wait for mapping {escape_text(arguments.mapping)}")


def _run_list(arguments: argparse.Namespace) -> None:
    from lake.tables.row_regions import format_time
    from stream_jobs.engine.table_status import describe_tables
    from stream_jobs.hosting.status_files import read_stopped_jobs
    from stream_jobs.jobs.job import DEFAULT_JOB

    commits = open_selected_commits(arguments)
    snapshot = commits.snapshot(merged=False)
    now_us = commits.clock.time_us()
    tables = [table.to_json(now_us) for table in describe_tables(snapshot, commits.coordinator.assess_clock(now_us))]
    stopped = read_stopped_jobs(str(Path(arguments.dir or DIRECTORY, "run")))
    for table in tables:
        # Workers refresh the SQL tables of a job that has no process.
        table["is_stopped"] = table["job"] in stopped and table["kind"] in ("batch", "keyed")

    if arguments.json:
        print_json(tables)
        return

    rows = [("job", "table", "kind", "lag", "horizon", "refresh")]
    notes = []
    for table in tables:
        lag = _describe_lag(table)
        horizon = "-" if table["horizon_us"] is None else format_time(table["horizon_us"])
        rows.append((table["job"], table["table"], table["kind"], lag, horizon, escape_text(table["refresh"])))
        waiting = [f"waiting for {', '.join(table['waiting_for'])}"] if table["waiting_for"] else []
        remarks = table["problem"], *waiting, *table["warnings"], *table["notes"]
        notes += [f"{table['table']}: {remark}" for remark in remarks if remark]

    notes += sorted({stopped[table["job"]] for table in tables if table["is_stopped"]})
    others = snapshot.progress.list_log_consumers() - {DEFAULT_JOB, *(table["job_id"] for table in tables)}
    notes += [f"job {job} has not run since the upgrade, but holds the log" for job in sorted(others)]
    for line in [*(align_columns(rows) if tables else ["no job has tables in this lake"]), *map(escape_text, notes)]:
        print(line)


def _describe_lag(table: dict[str, Any]) -> str:
    if table["is_stopped"]:
        return "stopped"
    if backfill := table["backfill"]:
        share = f"{100 * backfill['done'] // backfill['total']}% of {count_of(backfill['total'], 'row')}"
        return share if backfill["left_s"] is None else f"{share}, {format_duration(backfill['left_s'])} left"
    if table["lag_s"] is None:
        return "-"
    return format_duration(table["lag_s"]) if table["is_behind"] else "none"


def _run_rename(arguments: argparse.Namespace) -> None:
    from stream_jobs.engine.management import rename_job

    with open_selected_commits(arguments) as lake:
        rename_job(lake, arguments.old, arguments.new)
    print(f'job {arguments.old} is now {arguments.new}; write Job("{arguments.new}") in its file')


def _run_delete(arguments: argparse.Namespace) -> None:
    from stream_jobs.engine.management import delete_job, plan_job_deletion

    with open_selected_commits(arguments) as lake:
        snapshot = lake.snapshot(merged=False)
        deletion = plan_job_deletion(snapshot, arguments.name)
        print(f"This removes the definitions and the state of job {arguments.name}.")
        for line in align_columns(_list_effects(snapshot, deletion, arguments.data)):
            print(f"  {line}")
        confirm(f"Delete job {arguments.name}?", arguments.yes)
        if deletion.reads_log:
            _delete_consumer_group(arguments, deletion.job_id)
        delete_job(lake, arguments.name, data=arguments.data)
    print(f"deleted job {arguments.name}")
    print("remove its file from `edgewater up` or wherever else it is started: the next start would create it again")


def _list_effects(snapshot: InternalSnapshot, deletion: JobDeletion, is_dropping: bool) -> list[tuple[str, str]]:
    effects = [(table, "stays, because another job also writes it") for table in deletion.shared]
    for entry in deletion.entries:
        rows = count_of(snapshot.rows(entry.name) if entry.name in snapshot.tables else 0, "row")
        effect = f"is dropped, with its {rows}" if is_dropping else f"keeps its {rows}"
        effects.append((entry.name, "is a view, and is removed" if entry.kind == "view" else effect))
    if deletion.dead_letters:
        letters = f"the job's {count_of(deletion.dead_letters, 'dead letter')}"
        if_kept = f"keeps {letters}; see `edgewater dead-letters discard --job {deletion.job_id}`"
        effects.append(("dead_letters", f"loses {letters}" if is_dropping else if_kept))
    return sorted(effects)


def _delete_consumer_group(arguments: argparse.Namespace, job_id: str) -> None:
    """Raise StopError if the job still runs. A group that cannot be deleted is no obstacle: trimming ignores it."""
    from stream_jobs.kafka.client import LogClient, get_consumer_group

    group = get_consumer_group(job_id)
    is_running = False
    try:
        with contextlib.closing(LogClient(resolve_log_connection(arguments, Path(DIRECTORY)))) as log:
            if not (is_running := log.has_members(group)):
                log.delete_group(group)
    except (RetryError, StopError) as error:
        print(f"the consumer group {group} stays, but will no longer hold the log: {str(error).partition('; ')[0]}")
    if is_running:
        raise StopError(
            f"job {arguments.name} is still running, because its consumer group {group} has members; stop the job, or "
            "start `edgewater up` without its file, and try again"
        )
