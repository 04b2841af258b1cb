"""`edgewater jobs rerun FILE.py`: what its steps with a memory give for the past, by the file as it is now."""

from __future__ import annotations

import argparse
import hashlib
import sys
import time
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from edgewater.errors import StopError
from edgewater.text.tables import escaped

__all__ = ["add_rerun"]

_SHOWN_MAX = 20
_BAR_CHARACTERS = 30


def add_rerun(commands: Any, directory: str) -> None:
    """Add the command."""
    rerun = commands.add_parser(
        "rerun",
        help="compute the past anew with a changed job",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Run the job's steps with a memory over all rows that the lake has, and put what they give in "
        "the place of what they gave before. Tables that are queries need none of that.",
        epilog="examples:\n  edgewater jobs rerun hot.py --diff\n  edgewater jobs rerun hot.py --from 2026-01-01\n",
    )
    rerun.add_argument("file", type=Path, metavar="FILE.py", help="the job file")
    rerun.add_argument(
        "--dir",
        type=Path,
        default=Path(directory),
        metavar="DIR",
        help=f"the lake, or the directory of `edgewater up` that has it (default: {directory})",
    )
    rerun.add_argument("--from", dest="since", metavar="TIME", help="leave results of rows before that as they are")
    rerun.add_argument("--diff", action="store_true", help="show what would change, and change nothing")
    rerun.set_defaults(run=_rerun)


def _rerun(arguments: argparse.Namespace) -> int:
    from lake.cli.since_option import parsed_since
    from lake.commits import open_commits
    from stream_jobs.jobs.loader import load_job
    from stream_jobs.stateful.backfill import Past

    job = load_job(arguments.file)
    if not job.keyed:
        raise StopError(
            f"job {job.name} has no step with key=: tables that are queries hold the past already, and other steps do "
            "not run over it"
        )
    since = parsed_since(arguments.since, datetime.now(UTC), "--from") if arguments.since else None
    notes = arguments.dir / f"rerun-{job.name}.notes"
    with open_commits(arguments.dir) as lake:
        snapshot = lake.snapshot()
        total = sum(snapshot.rows(step.stream.lower()) for step in job.keyed if step.stream.lower() in snapshot.tables)
        past = Past(lake, job, hashlib.sha256(arguments.file.read_bytes()).hexdigest(), notes, since)
        if past.rows:
            print(f"going on after {past.rows:,} rows")
        past.compute(_Bar(total, past.rows))
        if sys.stderr.isatty():
            print("\r\x1b[K", end="", file=sys.stderr)
        if past.failures:
            print(f"{len(past.failures):,} rows have no result; the last: {escaped(past.failures[-1])}")
        print("\n".join(line for change in past.tables() for line in _differences(*change)) or "nothing changes")
        if not arguments.diff:
            print(f"replaced in transaction {past.replace()}")
    notes.unlink()
    return 0


class _Bar:
    """Shows on a terminal how far it is."""

    def __init__(self, total: int, before: int) -> None:
        self._total = total
        self._before = before
        self._began_s = time.monotonic()

    def __call__(self, rows: int) -> None:
        if sys.stderr.isatty():
            total = max(self._total, rows)
            left_s = (time.monotonic() - self._began_s) * (total - rows) / (rows - self._before)
            bar = ("#" * (_BAR_CHARACTERS * rows // total)).ljust(_BAR_CHARACTERS)
            print(f"\r[{bar}] {rows / total:4.0%} of {total:,} rows, {left_s:,.0f} s left ", end="", file=sys.stderr)


def _differences(table: str, old: Any, new: Any) -> Iterator[str]:
    before, after = _texts(old), _texts(new)
    gone, come = before - after, after - before
    if gone or come:
        yield f"{table}: {gone.total():,} rows go, {come.total():,} come"
    for sign, rows in (("-", gone), ("+", come)):
        yield from (f"  {sign} {escaped(row)}" for row in sorted(rows.elements())[:_SHOWN_MAX])
        if rows.total() > _SHOWN_MAX:
            yield f"  {sign} and {rows.total() - _SHOWN_MAX:,} more"


def _texts(rows: Any) -> Counter[str]:
    """Rows as text, by which results are compared: columns by name, without those that are null."""
    return Counter(
        ", ".join(f"{name} {value}" for name, value in sorted(row.items()) if value is not None)
        for batch in rows.to_batches()
        for row in batch.to_pylist()
    )
