"""Define the steps of `edgewater agent uninstall`, which remove everything that `install` created.

Guarantees: unsent rows are never deleted without the user's consent. The agent is stopped first and sends what it can
within `drain_timeout_s`, and only then is the backlog counted. If the spool is outside the agent's own folder, only the
spool's files, the functions' state and the deployments are deleted there.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from edge_agent.functions.function_config import STATE_FOLDER
from edge_agent.settings import AgentSettings
from edge_agent.spool.inspection import read_spool
from edge_agent.spool.recovery import RECOVERED_NAME
from edge_agent.spool_file import FILE_NAME, LOCK_NAME
from edgewater.errors import EdgewaterError, StopError
from edgewater.settings.loading import load_settings
from edgewater.system.files.durable_folders import sync_folder
from edgewater.system.files.file_locks import try_lock
from edgewater.text.plurals import count_of

from .paths import USER, InstallLayout
from .service import remove_units, run_systemctl
from .steps import InstallAction, look_up_home, run_system_command


def find_spool_folder(layout: InstallLayout) -> Path:
    """Return the spool folder from the settings, or the default one if the settings cannot be read."""
    try:
        return layout.resolve(
            load_settings(AgentSettings, "agent", file=layout.resolve(layout.settings), environment={}).dir
        )
    except (EdgewaterError, OSError, ValueError):
        return layout.resolve(layout.spool)


def _is_managed_by_systemd(layout: InstallLayout) -> bool:
    return layout.is_managed_by_systemd and layout.unit.exists()


def stop_agent(layout: InstallLayout, spool: Path) -> None:
    """Stop the agent's service and timer. Raise StopError if some other process still has the spool open."""
    if _is_managed_by_systemd(layout):
        run_systemctl(layout, "stop", *layout.list_unit_names())
    _check_spool_is_unused(spool)


def _check_spool_is_unused(spool: Path) -> None:
    if is_spool_in_use(spool):
        raise StopError(f"an agent still runs with the spool {spool}; stop that process first")


def is_spool_in_use(spool: Path) -> bool:
    if not (spool / LOCK_NAME).exists():
        return False
    descriptor = os.open(spool / LOCK_NAME, os.O_RDWR | os.O_CLOEXEC)
    try:
        return not try_lock(descriptor)
    finally:
        os.close(descriptor)


def restart_agent(layout: InstallLayout) -> None:
    """Start the service again after `stop_agent`."""
    if _is_managed_by_systemd(layout):
        run_systemctl(layout, "start", "--no-block", *layout.list_unit_names())


def count_unsent(spool: Path) -> tuple[int, int]:
    """Return the number of batches and rows that exist only on this device."""
    folders = [folder for folder in (spool, spool / RECOVERED_NAME) if (folder / FILE_NAME).is_file()]
    epochs = [epoch for folder in folders for epoch in read_spool(folder).epochs]
    return sum(epoch.batches for epoch in epochs), sum(epoch.rows for epoch in epochs)


def confirm_discard(batches: int, rows: int, *, terminal: bool, answer: Callable[[str], str] = input) -> None:
    """Ask the user to confirm that the unsent rows may be deleted. Raise StopError unless the answer is yes."""
    unsent = f"{count_of(rows, 'row')} in {count_of(batches, 'batch', 'batches')} {'was' if rows == 1 else 'were'}"
    warning = f"{unsent} not sent yet, and only this device has {'it' if rows == 1 else 'them'}"
    if terminal and answer(f"{warning}. Delete them? Type yes: ").strip().lower() == "yes":
        return
    raise StopError(
        f"{warning}; nothing was removed. Let the agent send them (`edgewater doctor` shows why it "
        "cannot), or add --keep-data, or --discard to delete them"
    )


def removal_steps(layout: InstallLayout, spool: Path, *, keep_data: bool) -> Iterator[InstallAction]:
    """Yield the removal steps in order. The agent must be stopped before they run."""
    at = layout.resolve
    yield InstallAction(f"remove the unit, {at(layout.unit)}", lambda: remove_units(layout))
    program = [at(layout.program)] if layout.has_foreign_command else [at(layout.program), at(layout.command)]
    yield InstallAction(
        f"remove the program, {', '.join(map(str, program))}", lambda: _remove(*program, at(layout.run))
    )
    if keep_data:
        return
    yield InstallAction(
        f"remove settings, identity and spool, {at(layout.settings.parent)}, {at(layout.state)}",
        lambda: _remove(*_spool_files(spool), at(layout.settings.parent), at(layout.state)),
    )
    # A user with another home folder was not created by `install`. A server on this machine runs as the same user.
    if layout.system and look_up_home(layout.root, USER) == layout.state and not layout.find_server_unit():
        yield InstallAction(f"remove the user {USER}", lambda: _remove_user(layout))


def _remove(*paths: Path) -> None:
    for path in paths:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)


def _spool_files(spool: Path) -> list[Path]:
    return [*_find_deployments(spool), spool / STATE_FOLDER, *spool.glob(f"{FILE_NAME}*"), spool / LOCK_NAME]


def delete_spool(spool: Path) -> None:
    """Delete the deployments, secrets, functions' state and rows of an agent that has stopped."""
    if spool.is_dir():
        _remove(*_spool_files(spool))
        sync_folder(spool)


def _find_deployments(spool: Path) -> list[Path]:
    # Deployments include secrets. A folder of that name without their record is the user's own.
    return list({path.parent for path in spool.glob("deployments/state.json*")})


def delete_deployments(layout: InstallLayout, spool: Path, *, may_stop: bool) -> None:
    """Delete the stored releases and secrets. Raise StopError if an agent runs, because it would write them again.

    With `may_stop`, the service is stopped first, and the caller must start it again.
    """
    if folders := _find_deployments(spool):
        if may_stop:
            stop_agent(layout, spool)
        else:
            _check_spool_is_unused(spool)
        _remove(*folders)
        sync_folder(spool)


def _remove_user(layout: InstallLayout) -> None:
    if look_up_home(layout.root, USER) is not None:
        run_system_command("userdel", *([] if layout.root is None else ["--prefix", str(layout.root)]), USER)
