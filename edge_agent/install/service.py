"""Write, enable, start and remove the agent's systemd units.

An agent has a service, which starts at boot. With `install --once`, a timer starts that service instead.
"""

from __future__ import annotations

from pathlib import Path

from .hardware import find_hardware_groups, find_named_groups
from .paths import InstallLayout
from .steps import InstallAction, run_system_command, systemd_version, write_file
from .systemd_unit import render_timer, render_unit


def run_systemctl(layout: InstallLayout, *arguments: str) -> str:
    """Run the layout's `systemctl` and return its output. Raise StopError if it fails."""
    return run_system_command(*layout.systemctl.split(), *arguments)


def read_unit_property(layout: InstallLayout, unit: Path, name: str) -> str:
    return run_systemctl(layout, "show", unit.name, "--value", f"--property={name}").strip()


def write_units(layout: InstallLayout, python: Path, spool: Path, interval_s: float) -> None:
    """Write and enable the units that the layout's markers ask for. `interval_s` is the period of the timer."""
    hardware_groups = list(find_hardware_groups(layout.root)) if layout.has_hardware else None
    text = render_unit(
        layout,
        python,
        spool,
        systemd_version(),
        hardware_groups=hardware_groups,
        named_groups=list(find_named_groups(layout, {})),
        once=layout.runs_once,
    )
    write_file(layout.resolve(layout.unit), text, 0o644)

    if layout.runs_once:
        write_file(layout.resolve(layout.timer), render_timer(interval_s), 0o644)
        _enable(layout, layout.timer)
        _locate_link(layout, layout.unit).unlink(missing_ok=True)
    else:
        _enable(layout, layout.unit)
        _remove_timer(layout)


def _locate_link(layout: InstallLayout, unit: Path) -> Path:
    """Return the link that makes `unit` start at boot."""
    wants = layout.wanted_by.with_name("timers.target.wants") if unit == layout.timer else layout.wanted_by
    return layout.resolve(wants) / unit.name


def _enable(layout: InstallLayout, unit: Path) -> None:
    """Do what `systemctl enable` does, but without a running systemd."""
    link = _locate_link(layout, unit)
    link.parent.mkdir(parents=True, exist_ok=True)
    if not link.is_symlink():
        link.symlink_to(unit)


def _remove_timer(layout: InstallLayout) -> None:
    if layout.is_managed_by_systemd and layout.timer.exists():
        run_systemctl(layout, "stop", layout.timer.name)
    _locate_link(layout, layout.timer).unlink(missing_ok=True)
    layout.resolve(layout.timer).unlink(missing_ok=True)


def remove_units(layout: InstallLayout) -> None:
    _remove_timer(layout)
    _locate_link(layout, layout.unit).unlink(missing_ok=True)
    layout.resolve(layout.unit).unlink(missing_ok=True)
    if layout.is_managed_by_systemd:
        run_systemctl(layout, "daemon-reload")


def restart_step(layout: InstallLayout) -> InstallAction:
    """Return the step that starts or restarts the agent through systemd."""

    def restart() -> None:
        if not layout.system:
            # Without lingering, a user's services stop at logout and do not start at boot.
            run_system_command("loginctl", "enable-linger")
        run_systemctl(layout, "daemon-reload")
        run_systemctl(layout, "restart", "--no-block", *layout.list_unit_names())

    return InstallAction(f"start it: {layout.systemctl} restart {layout.unit.name}", restart)
