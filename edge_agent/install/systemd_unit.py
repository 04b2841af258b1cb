"""Generate the agent's systemd unit. See systemd.service(5), systemd.exec(5) and systemd.resource-control(5).

The unit sandboxes the agent and limits its memory, processes and journal lines. `install --hardware` relaxes the
sandbox for the usual hardware, and a drop-in (`systemctl edit edgewater-agent`) can change anything else.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path

from edge_agent.working_folder import WORK_VARIABLE
from edgewater.limits import MIB
from edgewater.system.processes.machine_memory import read_physical_memory

from .hardware import ADDRESS_FAMILIES
from .paths import USER, InstallLayout

MEMORY_BYTES_MIN = 256 * MIB
_MEMORY_PERCENT = 75
RESTART_BACKOFF_VERSION = 254
"""The first systemd version that can increase the restart delay after each failure."""

_UNIT_TEMPLATE = """\
# `edgewater agent install` writes and overwrites this file. Make changes with `{systemctl} edit {unit}`.
[Unit]
Description=Edgewater agent: collects and sends this device's readings
After=network.target time-sync.target
# Never stop restarting, because the device may be unattended.
StartLimitIntervalSec=0
{dependencies}
[Service]
NotifyAccess=main
SyslogIdentifier=edgewater-agent
ExecStartPre={privileged}{python} -I {launcher} prepare {program} {state}
ExecStart={python} -I {launcher} run {program} {state} {run} {settings} {functions}
Environment={work}
TimeoutStopSec=30
KillMode=mixed
# Status 3 means that it was stopped with rows left in the spool, which is not a failure.
SuccessExitStatus=3
{life_cycle}
RuntimeDirectory=edgewater
UMask=0027

# The agent needs 30 MB, and a function 2 MB plus its libraries. If a function leaks memory, only it is killed.
# systemd computes the share at each boot. `edgewater agent doctor` says whether the kernel enforces it.
MemoryMax={memory}
OOMPolicy=continue
TasksMax=256
LogRateLimitIntervalSec=30s
LogRateLimitBurst=200

NoNewPrivileges=yes
LockPersonality=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
RestrictNamespaces=yes
# The C library uses netlink when it resolves names.
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK{families}
SystemCallArchitectures=native
# The four named system calls only give up rights. They are for programs that a function starts.
SystemCallFilter=@system-service seccomp landlock_create_ruleset landlock_add_rule landlock_restrict_self
SystemCallFilter=~@privileged
# The agent asks the kernel whether the clock is synchronized. Without capabilities it cannot set the clock.
SystemCallFilter=adjtimex clock_adjtime clock_adjtime64
SystemCallErrorNumber=EPERM
"""
_SYSTEM_WIDE_OPTIONS = f"""\
User={USER}
Group={USER}
StateDirectory=edgewater
StateDirectoryMode=0750
RuntimeDirectoryMode=0755
CapabilityBoundingSet=
AmbientCapabilities=
ProtectSystem=strict
ProtectHome=yes
PrivateTmp=yes
# ProtectClock is not set, because it also forbids asking whether the clock is synchronized.
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
# ProcSubset=pid is not set, because the function `host` reads /proc/stat and similar files.
ProtectProc=invisible
RemoveIPC=yes
# MemoryDenyWriteExecute is not set, because libraries that functions use may generate code (numba, cffi).
"""
_WITHOUT_HARDWARE = """\
# `edgewater agent install --hardware` lifts these two.
PrivateDevices=yes
ProtectKernelTunables=yes
"""
_CONTINUOUS = """\
# The agent is ready once all function files are loaded.
Type=notify
TimeoutStartSec=180
WatchdogSec=60
RuntimeDirectoryPreserve=restart
Restart=always
"""
_ONCE = """\
# The timer of the same name starts each run. A run that fails is not repeated, to spare the battery.
Type=exec
# A run may renew the certificate before its first ping.
WatchdogSec=180
# `edgewater agent doctor` and `upgrade` read the status of the latest run.
RuntimeDirectoryPreserve=yes"""
_NEEDS_NETWORK = "Wants=network-online.target\nAfter=network-online.target\n"
_TIMER_TEMPLATE = """\
# `edgewater agent install --once` writes and overwrites this file. Its period is --send-interval-s.
[Unit]
Description=Edgewater agent: runs at boot and every {interval_s} s

[Timer]
OnActiveSec=0
OnUnitActiveSec={interval_s}
AccuracySec=1

[Install]
WantedBy=timers.target
"""


def _restart_options(version: int) -> str:
    if version >= RESTART_BACKOFF_VERSION:
        return "RestartSec=1\nRestartSteps=6\nRestartMaxDelaySec=60"
    return (
        f"# systemd {RESTART_BACKOFF_VERSION} and newer support restart backoff, "
        "but this version does not.\nRestartSec=10"
    )


def _choose_memory_max() -> str:
    """Return a share of the memory, which also suits a card that is cloned to a larger or smaller board."""
    percent_min = math.ceil(100 * MEMORY_BYTES_MIN / read_physical_memory())
    if percent_min >= 100:
        return str(MEMORY_BYTES_MIN)
    return f"{max(_MEMORY_PERCENT, percent_min)}%"


def _quote_path(path: Path | str) -> str:
    """Quote a path as one word of a unit file (systemd.syntax(7)), and escape %, which starts a specifier."""
    text = str(path).replace("%", "%%")
    if not any(character in text for character in " \t\"'\\"):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def render_unit(
    layout: InstallLayout,
    python: Path,
    spool: Path,
    systemd_version: int,
    *,
    hardware_groups: Sequence[str] | None = None,
    named_groups: Sequence[str] = (),
    once: bool = False,
) -> str:
    """Return the text of the service. `spool` may be outside the layout's state folder.

    Unless `hardware_groups` is None, the agent may use the hardware of those groups. `named_groups` adds the
    device files of further groups, and nothing else.
    """
    spool_is_external = not spool.is_relative_to(layout.state)
    dependencies = _NEEDS_NETWORK if once else ""
    if spool_is_external:
        dependencies += f"RequiresMountsFor={_quote_path(spool)}\n"
    families = () if hardware_groups is None else ADDRESS_FAMILIES

    text = _UNIT_TEMPLATE.format(
        systemctl=layout.systemctl,
        unit=layout.unit.name,
        python=_quote_path(python),
        launcher=_quote_path(layout.launcher),
        program=_quote_path(layout.program),
        state=_quote_path(layout.state),
        run=_quote_path(layout.run),
        settings=_quote_path(layout.settings),
        functions=_quote_path(layout.functions),
        memory=_choose_memory_max(),
        work=_quote_path(f"{WORK_VARIABLE}={layout.work}"),
        life_cycle=_ONCE if once else _CONTINUOUS + _restart_options(systemd_version),
        privileged="+" if layout.system else "",
        dependencies=dependencies,
        families="".join(f" {family}" for family in families),
    )

    if layout.system:
        text += _SYSTEM_WIDE_OPTIONS
        if hardware_groups is None:
            text += "ProtectKernelTunables=yes\n" if named_groups else _WITHOUT_HARDWARE
        if groups := [*(hardware_groups or ()), *named_groups]:
            text += f"SupplementaryGroups={' '.join(groups)}\n"
        if spool_is_external:
            text += f"ReadWritePaths={_quote_path(spool)}\n"

    if once:
        return text
    return f"{text}\n[Install]\nWantedBy={layout.wanted_by.name.removesuffix('.wants')}\n"


def render_timer(interval_s: float) -> str:
    """Return the text of the timer that starts the service at boot, and then every `interval_s`."""
    return _TIMER_TEMPLATE.format(interval_s=max(1, round(interval_s)))
