"""Load a job from a Python file or a SQL file.

A Python file must define one `Job` at module level. Its folder is put on the import path, as for a script. A file
`usage.sql` with one SELECT becomes the job `usage`, with that query as its table `usage`.

Guarantees: the file is read once, when its worker starts, so a change takes effect at the next start. Any error in the
file raises StopError with the line number before anything else starts.

Limits: a file has at most FILE_BYTES_MAX bytes. What it does on import is not restricted.
"""

import ast
import importlib.util
import os
import sys
import traceback
import types
from pathlib import Path

from edgewater.errors import EdgewaterError, RejectError, StopError
from edgewater.limits import MIB
from edgewater.system.shared_files.last_good_files import (
    VARIABLE,
    compile_source,
    importing_beside,
    locate,
    note_nothing_declared,
)
from edgewater.text.editor_encodings import decode_edited_file
from lake.stores.paths import check_table_name

from .job import DEFAULT_JOB, Job
from .job_files import JobFiles

FILE_BYTES_MAX = 4 * MIB
_RESERVED_MODULES = ("edge_agent", "edgewater", "lake", "pyarrow", "stream_jobs")
_FIX_HINT = "fix the file, then start again"


def load_job(
    path: Path | str = "", timezone: str | None = None, *, checks_queries: bool = True, with_version: bool = False
) -> Job:
    """Return the job in the file at `path`, or the default job if `path` is empty. `timezone` is the project's.

    Raise StopError with the file and line if the job is invalid. Checking its queries loads DuckDB. `with_version`
    sets the job's `version`, which reads its data files a second time.
    """
    if not str(path):
        from .default_job import job

        return job
    file = Path(path)
    source = _read_source(file)
    if file.suffix.lower() == ".sql":
        job = _build_sql_job(file, source)
        line = None
    else:
        name, job = _load_python_job(file, source, with_version=with_version)
        line = _find_assignment_lines(source).get(name)
    location = f"{file}:{line}" if line else str(file)
    if job.name == DEFAULT_JOB:
        raise StopError(f"{location}: the job is named {DEFAULT_JOB}, as Edgewater's own job; give it another name")
    if not job.steps and not job.queries and not job.stateful_steps:
        note_nothing_declared(file)
        raise StopError(
            f"{location}: job {job.name} has nothing to do; put @job.step(stream=..., table=...) above a function, or "
            "give it a query: job.sql(table, query)"
        )
    job.timezone = timezone or "UTC"
    if checks_queries and job.queries:
        _check_queries(file, job)
    return job


def _load_python_job(file: Path, source: bytes, *, with_version: bool) -> tuple[str, Job]:
    """Return the job and the name of its variable. Its files are observed only for `up` or for its version."""
    copies_folder = os.environ.get(VARIABLE)
    if not copies_folder and not with_version:
        return _find_single_job(file, source, _execute_module(file, source))

    files = JobFiles(file, source, Path(copies_folder) if copies_folder else None)
    with files.observe_loading():
        module = _execute_module(file, source)

    name, job = _find_single_job(file, source, module)
    if with_version:
        job.version = files.compute_version()
    return name, job


def _check_queries(file: Path, job: Job) -> None:
    from .queries import JobQueryError, check_queries

    try:
        check_queries(job)
    except JobQueryError as error:
        raise StopError(f"{file}:{job.queries[error.table].line}: {error}") from None


def load_module(file: Path) -> types.ModuleType:
    """Execute a Python file and return it as a module. Raise StopError if it cannot be read or fails."""
    return _execute_module(file, _read_source(file))


def _read_source(file: Path) -> bytes:
    source = locate(file)
    try:
        size = source.stat().st_size
        if size > FILE_BYTES_MAX:
            raise StopError(
                f"job file {file} has {size} bytes, the most is {FILE_BYTES_MAX}; keep data in files of its own"
            )
        return source.read_bytes()
    except FileNotFoundError:
        raise StopError(f"job file {file} does not exist; check the path") from None
    except OSError as error:
        raise StopError(f"job file {file} cannot be read: {error.strerror}; check the path") from None


def _build_sql_job(file: Path, source: bytes) -> Job:
    text = decode_edited_file(file, source)
    try:
        job = Job(name := check_table_name(file.stem.lower()))
        job.sql(name, text)
    except RejectError as error:
        raise StopError(f"{file}: the table is named after the file, and {error}") from None
    job.queries[name] = job.queries[name]._replace(line=1)
    return job


def _execute_module(file: Path, source: bytes) -> types.ModuleType:
    if file.suffix != ".py":
        raise StopError(f"job file {file} is not a Python file; give one that ends in .py")
    if file.stem in sys.stdlib_module_names or file.stem in _RESERVED_MODULES:
        raise StopError(f"job file {file} has the name of a module that others import; rename it, as my_{file.name}")
    module = types.ModuleType(file.stem)
    module.__file__ = str(file)
    module.__spec__ = importlib.util.spec_from_file_location(file.stem, file)
    sys.modules[module.__name__] = module
    try:
        with importing_beside(file):
            exec(compile_source(source, file), vars(module))  # noqa: S102 - the user's file
    except (Exception, SystemExit) as error:
        raise StopError(_format_load_error(file, error)) from error
    return module


def _format_load_error(file: Path, error: BaseException) -> str:
    if isinstance(error, SyntaxError):
        location = f"{error.filename or file}:{error.lineno}" if error.lineno else str(file)
        return f"{location}: {type(error).__name__}: {error.msg}; {_FIX_HINT}"
    frames = traceback.extract_tb(error.__traceback__)
    own_frames = [frame for frame in frames if frame.filename == str(file)]
    # A module that only a step imports is checked after the file has run, so no frame is in the file.
    candidates = own_frames or [frame for frame in frames if frame.name == "<module>"]
    location = f"{candidates[-1].filename}:{candidates[-1].lineno}" if candidates else str(file)
    if isinstance(error, EdgewaterError):
        return f"{location}: {error}"
    if isinstance(error, ModuleNotFoundError):
        text = f"{location}: {type(error).__name__}: {error}; "
        return text + "install it where the job runs, or put it beside the file"
    return f"{location}: {type(error).__name__}: {error}; {_FIX_HINT}"


def _find_single_job(file: Path, source: bytes, module: types.ModuleType) -> tuple[str, Job]:
    jobs = {id(value): (name, value) for name, value in vars(module).items() if isinstance(value, Job)}
    if len(jobs) == 1:
        return next(iter(jobs.values()))
    if not jobs:
        note_nothing_declared(file)
        raise StopError(
            f'{file} declares no job; write `from edgewater import Job` and `job = Job("{file.stem}")`, or see '
            "`edgewater jobs new`"
        )
    lines = _find_assignment_lines(source)
    names = ", ".join(f"{name} (line {lines.get(name, '?')})" for name, _ in jobs.values())
    raise StopError(f"{file} declares {len(jobs)} jobs: {names}; a file has one, put the others in files of their own")


def _find_assignment_lines(source: bytes) -> dict[str, int]:
    """Return the line of the first module-level assignment to each name."""
    lines: dict[str, int] = {}
    for node in ast.parse(source).body:
        targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
        for target in targets:
            if isinstance(target, ast.Name):
                lines.setdefault(target.id, node.lineno)
    return lines
