"""The systemd unit of the agent, as text; systemd.service(5), systemd.exec(5) and systemd.resource-control(5).

What is closed can be opened for a device in a drop-in (`systemctl edit edgewater-agent`), as docs/devices.md shows.

**Bounds**: memory, processes and lines in the journal, as named below.
"""

from __future__ import annotations

from pathlib import Path

from .paths import USER, Layout

__all__ = ["BACK_OFF_SINCE", "MEMORY_MAX", "unit_text"]

MEMORY_MAX = "256M"
BACK_OFF_SINCE = 254
"""The version of systemd that can wait longer after each failure."""

_HEAD = """\
# Written by `edgewater agent install`, and written anew by it; changes belong into `{systemctl} edit {unit}`.
[Unit]
Description=Edgewater agent: measures on this device and sends
After=network.target time-sync.target
# Whatever fails, it is tried again: nobody may be near the device.
StartLimitIntervalSec=0
{mounts}
[Service]
Type=notify
NotifyAccess=main
ExecStartPre={privileged}{python} -I {launcher} prepare {program} {state}
ExecStart={python} -I {launcher} run {program} {state} {run} {settings} {functions}
# Until every function's file is loaded.
TimeoutStartSec=180
TimeoutStopSec=30
KillMode=mixed
WatchdogSec=60
Restart=always
# It was stopped while rows waited in the spool: no failure.
SuccessExitStatus=3
{back_off}
RuntimeDirectory=edgewater
RuntimeDirectoryPreserve=restart
UMask=0027

# The agent needs 30 MB, a function 2 MB and what its libraries take. A function that grows without end is ended alone.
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
# Netlink: the C library asks there which addresses a name may have.
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
SystemCallArchitectures=native
# The four by name confine functions further.
SystemCallFilter=@system-service seccomp landlock_create_ruleset landlock_add_rule landlock_restrict_self
SystemCallFilter=~@privileged
SystemCallErrorNumber=EPERM
"""
_SYSTEM = f"""\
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
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
# Not ProcSubset=pid: the function `host` reads /proc/stat and its neighbours.
ProtectProc=invisible
RemoveIPC=yes
# Not MemoryDenyWriteExecute: libraries of functions may compile (numba, cffi).
"""


def _back_off(version: int) -> str:
    if version >= BACK_OFF_SINCE:
        return "RestartSec=1\nRestartSteps=6\nRestartMaxDelaySec=60"
    return f"# systemd {BACK_OFF_SINCE} and newer wait longer after each failure; this one cannot.\nRestartSec=10"


def _word(path: Path) -> str:
    """As one word of a unit's line; systemd.syntax(7), and % begins a specifier."""
    text = str(path).replace("%", "%%")
    if not any(character in text for character in " \t\"'\\"):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def unit_text(layout: Layout, python: Path, spool: Path, systemd_version: int) -> str:
    """The unit for a layout; `spool` may lie outside of it."""
    elsewhere = not spool.is_relative_to(layout.state)
    text = _HEAD.format(
        systemctl=layout.systemctl,
        unit=layout.unit.name,
        python=_word(python),
        launcher=_word(layout.launcher),
        program=_word(layout.program),
        state=_word(layout.state),
        run=_word(layout.run),
        settings=_word(layout.settings),
        functions=_word(layout.functions),
        memory=MEMORY_MAX,
        back_off=_back_off(systemd_version),
        privileged="+" if layout.system else "",
        mounts=f"RequiresMountsFor={_word(spool)}\n" if elsewhere else "",
    )
    if layout.system:
        text += _SYSTEM
        if elsewhere:
            text += f"ReadWritePaths={_word(spool)}\n"
    return f"{text}\n[Install]\nWantedBy={layout.wanted_by.name.removesuffix('.wants')}\n"
