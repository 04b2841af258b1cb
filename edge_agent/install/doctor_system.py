"""The findings of `edgewater agent doctor` about the memory limit and the system's Python."""

from __future__ import annotations

from pathlib import Path

from edgewater.system.processes.machine_memory import has_memory_controller, read_memory_limit, read_physical_memory
from edgewater.text.doctor_findings import Finding
from edgewater.text.units import format_size

from . import launch
from .paths import InstallLayout
from .systemd_unit import MEMORY_BYTES_MIN

_ENABLE_CONTROLLER = (
    "sudoedit /boot/firmware/cmdline.txt   # on a Raspberry Pi: add cgroup_enable=memory to its one line, and reboot"
)


def _format_install_command(layout: InstallLayout) -> str:
    return "sudo edgewater agent install" if layout.system else "edgewater agent install --user"


def check_memory(layout: InstallLayout, agent_pid: int | None, root: Path = Path("/")) -> Finding:
    """Report the limit that the kernel enforces. systemd shows `MemoryMax` even where it has no effect."""
    if not has_memory_controller(root):
        text = "no limit applies, because the kernel's memory cgroup is off; a function can use up the machine's memory"
        return Finding("memory", "warn", text, _ENABLE_CONTROLLER)
    if agent_pid is None:
        return Finding("memory", "ok", "the kernel can enforce a limit; its size is shown while the agent runs")

    physical = read_physical_memory()
    limit = read_memory_limit(root, agent_pid)
    if limit is None:
        fix = f"{layout.systemctl} show {layout.unit.name} -p MemoryMax -p ControlGroup"
        return Finding("memory", "warn", f"no limit applies; functions can use all {format_size(physical)}", fix)

    text = f"the limit applies: the agent and its functions may use {format_size(limit)} of {format_size(physical)}"
    unit = layout.resolve(layout.unit)
    has_old_unit = unit.is_file() and "\nMemoryMax=256M\n" in unit.read_text("utf-8")
    if limit < MEMORY_BYTES_MIN or (limit == MEMORY_BYTES_MIN and has_old_unit):
        fix = f"{_format_install_command(layout)}   # scales it to this machine, unless a drop-in sets MemoryMax"
        return Finding("memory", "warn", text, fix)
    return Finding("memory", "ok", text)


def check_python(layout: InstallLayout) -> Finding | None:
    """Return a finding if the system's Python has changed since the agent was installed."""
    environment = layout.resolve(layout.current)
    default = environment / "bin" / "python3"
    python = launch.find_python(environment)
    change = launch.describe_python_change(environment)

    if python is None:
        return Finding("Python", "fail", change, launch.REINSTALL_ADVICE)
    if python != default:
        text = f"{change}; it runs only until {python.resolve()} is removed"
        return Finding("Python", "warn", text, launch.REINSTALL_ADVICE)
    if (environment / "lib" / default.resolve().name).is_symlink():
        text = f"{change}; it works, but has no bytecode for it and starts slowly"
        return Finding("Python", "warn", text, _format_install_command(layout))
    return None
