"""Test the memory limit of the unit, and what `agent doctor` reads about it from the kernel's files."""

from pathlib import Path

import pytest

from edge_agent.install import systemd_unit
from edge_agent.install.doctor_system import check_memory
from edge_agent.install.paths import system_layout
from edge_agent.install.steps import write_file
from edgewater.limits import MIB
from edgewater.system.processes.machine_memory import count_oom_kills


@pytest.mark.parametrize(("mib", "limit"), [(8192, "75%"), (416, "75%"), (300, "86%"), (200, "268435456")])
def test_limit_is_a_share_of_at_least_256_mib(monkeypatch: pytest.MonkeyPatch, mib: int, limit: str) -> None:
    monkeypatch.setattr(systemd_unit, "read_physical_memory", lambda: mib * MIB)
    layout = system_layout()
    assert f"\nMemoryMax={limit}\n" in systemd_unit.render_unit(layout, Path("/bin/python3"), layout.spool, 252)


@pytest.mark.parametrize(
    ("controllers", "limit", "status", "text"),
    [
        ("cpu io pids", "", "warn", "cgroup_enable=memory"),
        ("cpu memory", "max", "warn", "no limit applies"),
        ("cpu memory", 256 * MIB, "warn", "agent install"),
        ("cpu memory", 300 * MIB, "ok", "the limit applies"),
    ],
)
def test_doctor_reports_the_limit_that_the_kernel_enforces(
    tmp_path: Path, controllers: str, limit: int | str, status: str, text: str
) -> None:
    layout = system_layout(tmp_path)
    write_file(layout.resolve(layout.unit), "[Service]\nMemoryMax=256M\n", 0o644)
    write_file(tmp_path / "proc/7/cgroup", "0::/agent\n", 0o644)
    write_file(tmp_path / "sys/fs/cgroup/cgroup.controllers", controllers, 0o644)
    write_file(tmp_path / "sys/fs/cgroup/agent/memory.max", f"{limit}\n", 0o644)

    finding = check_memory(layout, 7, tmp_path)
    assert finding.status == status
    assert text in repr(finding)


def test_oom_kills_are_counted_with_and_without_a_memory_cgroup(tmp_path: Path) -> None:
    write_file(tmp_path / "proc/self/cgroup", "0::/agent\n", 0o644)
    write_file(tmp_path / "proc/vmstat", "pgfault 9\noom_kill 5\n", 0o644)
    assert count_oom_kills(tmp_path) == 5

    write_file(tmp_path / "sys/fs/cgroup/agent/memory.events", "oom 3\noom_kill 2\noom_group_kill 0\n", 0o644)
    assert count_oom_kills(tmp_path) == 2
