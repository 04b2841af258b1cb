"""`edgewater agent uninstall`: everything away that `install` made, but no rows that nobody else has without asking.

**Delivery**: the agent is stopped first, and sends what it can within its `drain_timeout_s`; what then waits in the
spool is counted. **Bounds**: of a spool outside of the agent's own folder only the spool's files are deleted.
"""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from edge_agent.settings import AgentSettings
from edge_agent.spool.inspection import read_spool
from edge_agent.spool_file import FILE_NAME, LOCK_NAME
from edgewater.errors import EdgewaterError, StopError
from edgewater.settings.loading import load

from .paths import USER, Layout
from .steps import Step, call, owner_in, systemd_runs

__all__ = ["ask", "removal_steps", "spool_of", "start_again", "stop", "unsent"]


def spool_of(layout: Layout) -> Path:
    """Where the settings say that the spool is; the usual place when they cannot be read."""
    try:
        return layout.at(load(AgentSettings, "agent", file=layout.at(layout.settings), environment={}).dir)
    except (EdgewaterError, OSError, ValueError):
        return layout.at(layout.spool)


def _managed(layout: Layout) -> bool:
    return layout.root is None and systemd_runs() and layout.unit.exists()


def stop(layout: Layout, spool: Path) -> None:
    """Stop it. StopError while some other process has the spool open."""
    if _managed(layout):
        call(*layout.systemctl.split(), "stop", layout.unit.name)
    if not (spool / LOCK_NAME).exists():
        return
    descriptor = os.open(spool / LOCK_NAME, os.O_RDWR | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise StopError(f"an agent still runs with the spool {spool}; end that process first") from None
    finally:
        os.close(descriptor)


def start_again(layout: Layout) -> None:
    """After a removal that was not wanted in the end."""
    if _managed(layout):
        call(*layout.systemctl.split(), "start", "--no-block", layout.unit.name)


def unsent(spool: Path) -> tuple[int, int]:
    """(batches, rows) that only this device has."""
    if not (spool / FILE_NAME).is_file():
        return 0, 0
    epochs = read_spool(spool).epochs
    return sum(epoch.batches for epoch in epochs), sum(epoch.rows for epoch in epochs)


def ask(batches: int, rows: int, *, terminal: bool, answer: Callable[[str], str] = input) -> None:
    """A yes for deleting what was not sent; StopError without one."""
    waits = f"{rows:,} rows in {batches:,} batches were not sent yet, and only this device has them"
    if terminal and answer(f"{waits}. Delete them? Write yes: ").strip().lower() == "yes":
        return
    raise StopError(
        f"{waits}; nothing was removed. Let the agent send them (`edgewater agent doctor` says what hinders "
        "it), or add --keep-data, or --discard to delete them"
    )


def removal_steps(layout: Layout, spool: Path, *, keep_data: bool) -> Iterator[Step]:
    """In order; the agent does not run any more."""
    at = layout.at
    yield Step(f"remove the unit, {at(layout.unit)}", lambda: _remove_unit(layout))
    yield Step(
        f"remove the program, {at(layout.program)}, {at(layout.command)}",
        lambda: _remove(at(layout.program), at(layout.command), at(layout.run)),
    )
    if keep_data:
        return
    yield Step(
        f"remove settings, identity and spool, {at(layout.settings.parent)}, {at(layout.state)}",
        lambda: _remove(*_spool_files(spool), at(layout.settings.parent), at(layout.state)),
    )
    if layout.system:
        yield Step(f"remove the user {USER}", lambda: _remove_user(layout))


def _remove(*paths: Path) -> None:
    for path in paths:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)


def _remove_unit(layout: Layout) -> None:
    _remove(layout.at(layout.wanted_by) / layout.unit.name, layout.at(layout.unit))
    if layout.root is None and systemd_runs():
        call(*layout.systemctl.split(), "daemon-reload")


def _spool_files(spool: Path) -> list[Path]:
    return [*spool.glob(f"{FILE_NAME}*"), spool / LOCK_NAME]


def _remove_user(layout: Layout) -> None:
    if owner_in(layout.root, USER) is not None:
        call("userdel", *([] if layout.root is None else ["--prefix", str(layout.root)]), USER)
