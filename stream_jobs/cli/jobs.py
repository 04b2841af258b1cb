"""The commands `edgewater jobs new|check|run`, and the list of all subcommands of `edgewater jobs`.

`new` never overwrites a file. `check` executes the job file but starts nothing. `run` is equivalent to `edgewater
worker run --job FILE.py`.
"""

import argparse
import dataclasses
import keyword
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, StopError, quote_value
from edgewater.protocol.names import check_stream
from edgewater.settings.loading import add_options, flags_from, get_declared_fields, load_settings, setting
from edgewater.settings.project import find_settings_file, read_project_timezone
from edgewater.status.status_file import read_status
from edgewater.system.files.durable_files import create_file
from edgewater.system.shared_files.last_good_files import is_under_up
from edgewater.text.tables import align_columns
from stream_jobs.cli.job_catalog import add_catalog_commands
from stream_jobs.cli.lake_option import add_lake_option
from stream_jobs.cli.rerun import add_rerun_command
from stream_jobs.jobs.template import JOB_TEMPLATE, TEST_TEMPLATE
from stream_jobs.kafka.log_address import BOOTSTRAP_DEFAULT, find_log_address
from stream_jobs.shared_status.settings import StatusSettings
from stream_jobs.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot
    from stream_jobs.jobs.job import Job
    from stream_jobs.jobs.keyed_state import StatefulStep

DIRECTORY_DEFAULT = "edgewater-data"
_SETTINGS_FROM_ARGUMENTS = ("job", "lake")


def add_jobs_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater jobs`."""
    commands = parser.add_subparsers(dest="jobs_command", metavar="COMMAND", required=True)
    new = commands.add_parser(
        "new",
        help="write a commented job file and its test",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Write NAME.py, a starter job, and test_NAME.py, which tests it without any running service.",
        epilog="examples:\n  edgewater jobs new alarms\n  edgewater jobs new alarms --dir factory\n",
    )
    new.add_argument("name", metavar="NAME", help="name of the job and of its file")
    new.add_argument("--dir", type=Path, default=Path(), metavar="DIR", help="where to write them (default: here)")
    new.set_defaults(run=_run_new)
    check = commands.add_parser(
        "check",
        help="validate a job file and list its steps and tables",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Load a job file as its worker would, and list its steps, and how each table is refreshed.",
        epilog="examples:\n  edgewater jobs check alarms.py\n  edgewater jobs check alarms.py --dir edgewater-data\n",
    )
    check.add_argument("file", type=Path, metavar="FILE.py", help="the job file")
    check.add_argument(
        "--dir", metavar="DIR", help="also check it against the tables and jobs of this lake, without changing them"
    )
    check.set_defaults(run=_run_check)
    run = commands.add_parser(
        "run",
        help="run a job alongside the default job",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Run a job's worker in the foreground until SIGTERM or Ctrl-C. A new job starts at the log's "
        "first record. If --dir is the directory of a running `edgewater up`, no other option is needed.",
        epilog="examples:\n  edgewater jobs run alarms.py\n"
        "  edgewater jobs run alarms.py --bootstrap-servers 10.0.0.5:9092 --dir lake\n",
    )
    run.add_argument("file", type=Path, metavar="FILE.py", help="the job file")
    add_lake_option(run, DIRECTORY_DEFAULT)
    run.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [worker]")
    add_options(run, _RunSettings)
    run.set_defaults(run=_run_job)
    add_rerun_command(commands, DIRECTORY_DEFAULT)
    add_catalog_commands(commands)


# new


def _run_new(arguments: argparse.Namespace) -> int:
    name: str = arguments.name
    try:
        check_stream(name)
    except RejectError:
        name = ""
    if not name.isidentifier() or keyword.iskeyword(name) or name in sys.stdlib_module_names or name == "readings":
        raise StopError(
            f"a job cannot be named {quote_value(arguments.name)}; use a letter and then letters, digits, "
            "'_', but not a "
            "Python keyword, the name of a standard module, or readings"
        )
    # Table names are in lower case.
    table = name.lower().lstrip("_") or "rows"
    files = {
        arguments.dir / f"{name}.py": JOB_TEMPLATE.format(name=name, table=table),
        arguments.dir / f"test_{name}.py": TEST_TEMPLATE.format(name=name, table=table),
    }
    for file in files:
        if file.exists():
            raise StopError(f"{file} exists already and is left as it is; choose another name or --dir")
    for file, text in files.items():
        try:
            create_file(file, text)
        except OSError as error:
            raise StopError(f"{file} cannot be written: {error.strerror}; choose another --dir") from None
        print(f"wrote {file}")
    job, test = files
    print(f"try it: python -m pytest {test}; edgewater jobs check {job}; edgewater up {job}")
    return 0


# check


def _run_check(arguments: argparse.Namespace) -> int:
    from stream_jobs.jobs.loader import load_job
    from stream_jobs.jobs.queries import JobQueryError, check_final_inputs
    from stream_jobs.jobs.step_inputs import check_step_streams

    timezone = read_project_timezone(find_settings_file(None, arguments.dir))
    job = load_job(arguments.file, timezone)
    if not is_under_up():  # `up` still runs the job's other tables.
        try:
            check_final_inputs(job)
        except JobQueryError as error:
            raise StopError(f"{arguments.file}:{job.queries[error.table].line}: {error}") from None

    snapshot, warnings = (None, []) if arguments.dir is None else _check_against_lake(job, arguments.dir, timezone)
    check_step_streams([job])
    print("\n".join([*_describe_job(job, snapshot), *(f"warning: {warning}" for warning in warnings)]))
    return 0


def _check_against_lake(job: Job, directory: str, timezone: str | None) -> tuple[InternalSnapshot, list[str]]:
    """Plan the job's registration without committing it. Raise StopError if it would be refused."""
    from lake.commits import open_commits
    from lake.derived.catalog_listing import list_entries
    from lake.refresh.catalog_change import CatalogChange
    from lake.stores.location import locate_lake
    from stream_jobs.engine.registration import plan_registration
    from stream_jobs.engine.stopped_tables import predict_stopped_tables
    from stream_jobs.engine.table_zones import describe_other_zones
    from stream_jobs.engine.zone_change import plan_zone_change

    snapshot = open_commits(locate_lake(Path(directory)) or directory).snapshot(merged=False)
    change = CatalogChange(snapshot, list_entries(snapshot))
    if timezone is not None:
        plan_zone_change(change, timezone, job_name=job.name)
    plan_registration(change, job, {})
    stopped = [table.describe() for table in predict_stopped_tables(snapshot, change.entries)]
    return snapshot, change.warnings + describe_other_zones(job, change.entries) + stopped


def _describe_job(job: Job, snapshot: InternalSnapshot | None = None) -> list[str]:
    rows = [("step", "stream", "tables", "line")]
    rows += [(step.name, step.stream, ", ".join(step.tables), _find_line(step.function)) for step in job.steps]
    lines = [f"job {job.name}", *(f"  {line}" for line in align_columns(rows) if job.steps)]
    if job.stateful_steps:
        stateful_rows = [("step", "stream", "tables", "state", "line")]
        for definition in job.stateful_steps:
            state = _describe_state(definition)
            line = _find_line(definition.function)
            stateful_rows.append((definition.name, definition.stream, ", ".join(definition.tables), state, line))
        lines += [f"  {line}" for line in align_columns(stateful_rows)]
    if job.queries or job.stateful_steps:
        lines += _describe_plans(job, snapshot)
    for stream in dict.fromkeys(step.stream for step in job.steps):
        columns = job.streams.get(stream)
        schema = ", ".join(f"{name} {kind}" for name, kind in columns.items()) if columns else "as they are sent"
        lines.append(f"stream {stream}: columns {schema}")
    return lines


def _describe_state(step: StatefulStep) -> str:
    if step.is_batch:
        return "none (stored=True)"

    key = ", ".join(step.key)
    if step.codec is not None:
        return f"{type(step.state).__name__} with a codec by {key}"
    fields = ", ".join(map(str, step.state)) or "nothing"
    return f"{fields} by {key}"


def _find_line(function: object) -> str:
    """Return the first line of a step's function. A partial function or a callable object has none."""
    code = getattr(function, "__code__", None)
    return "-" if code is None else str(code.co_firstlineno)


def _describe_plans(job: Job, snapshot: InternalSnapshot | None) -> list[str]:
    from lake.derived.status import describe_freshness, describe_refresh
    from stream_jobs.engine.steps.status import QUERIES_SEE, describe_step_refresh
    from stream_jobs.engine.table_status import VIEW_STATUS
    from stream_jobs.jobs.final_definitions import describe_final
    from stream_jobs.jobs.queries import check_queries, lint_queries

    rows = [("table", "kind", "refresh", "queries see")]
    for step in job.stateful_steps:
        refresh = describe_step_refresh(step.key, is_batch=step.is_batch)
        rows += [(table, "keyed", refresh, QUERIES_SEE) for table in step.tables]
    notes = []
    for name, checked in check_queries(job, snapshot).items():
        query = job.queries[name]
        plan = checked.plan
        if checked.final is not None and query.final_s is not None:
            rows.append((name, "final", describe_final(checked.final, query.final_s), "closed windows"))
        elif plan is not None:
            rows.append((name, "stored", describe_refresh(plan), describe_freshness(plan)))
        else:
            rows.append((name, "view", VIEW_STATUS.refresh, VIEW_STATUS.queries_see))
        if plan is not None and (missing := [table for table in plan.missing if table not in job.queries]):
            notes.append(f"note: the columns of {', '.join(missing)} are not known, so the plan of {name} may change")
    for line, warning in lint_queries(job, snapshot.catalog if snapshot else (), snapshot):
        notes.append(f"warning: line {line}: {warning}")
    return [*(f"  {line}" for line in align_columns(rows)), *notes]


# run


@dataclasses.dataclass(frozen=True, kw_only=True)
class _JobSettings(WorkerSettings):
    """The worker's settings without a default for the log's address, so that any address that is given stands."""

    bootstrap_servers: str = setting(
        "", help=f"address of the message log; empty: from the settings or --dir, else {BOOTSTRAP_DEFAULT}"
    )


_RunSettings = dataclasses.make_dataclass(
    "_RunSettings",
    [
        (field.name, field.type, dataclasses.field(default=field.default, metadata=dict(field.metadata)))
        for _, field in get_declared_fields(_JobSettings).values()
        if field.name not in _SETTINGS_FROM_ARGUMENTS
    ],
    frozen=True,
    kw_only=True,
)
"""The worker's settings without `job` and `lake`, which `jobs run` takes from its arguments."""


def _run_job(arguments: argparse.Namespace) -> int:
    from stream_jobs.cli.worker import run_worker_and_exit

    debug = getattr(arguments, "debug", False)
    return run_worker_and_exit(
        lambda: _build_worker_settings(arguments),
        arguments.config,
        debug=debug,
        begins=_print_startup_banner,
        stays=False,
    )


def _print_startup_banner(job: Job, settings: WorkerSettings) -> None:
    print("\n".join(_describe_job(job)))
    if not job.steps and not job.reads_from_lake:
        print(f"the lake {settings.lake} now has these views; no process needs to keep running", flush=True)
        return
    print(f"from the log at {settings.bootstrap_servers} into the lake {settings.lake}; Ctrl-C ends", flush=True)


def _build_worker_settings(arguments: argparse.Namespace) -> WorkerSettings:
    directory: Path = arguments.dir
    flags = flags_from(arguments, _RunSettings)
    flags |= {"job": str(arguments.file), "lake": _find_lake(directory, arguments.config)}
    run_dir = directory / "run"
    if flags["run_dir"] is None and run_dir.is_dir():
        flags["run_dir"] = str(run_dir)
    settings = load_settings(_JobSettings, "worker", file=arguments.config, flags=flags)
    if not settings.bootstrap_servers:
        settings = dataclasses.replace(settings, bootstrap_servers=find_log_address(directory) or BOOTSTRAP_DEFAULT)
    if read_status(run_dir, "up") is not None:
        settings = dataclasses.replace(settings, status=StatusSettings(share=False))
    return settings


def _find_lake(directory: Path, config: Path | None) -> str:
    """Return the lake of `directory`, or else the one in the settings. Raise StopError if there is none."""
    from lake.stores.location import locate_lake

    if location := locate_lake(directory):
        return location
    if (location := load_settings(WorkerSettings, "worker", file=config).lake) != WorkerSettings.lake:
        return location
    raise StopError(
        f"there is no lake in {directory}; start the stack first (`edgewater up --dir {directory}`), or give the "
        "directory of one with --dir"
    )
