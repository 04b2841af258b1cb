"""Define what `edgewater agent install --hardware` grants, and name that option in the errors that it would fix."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path

from edge_agent.working_folder import WORK_VARIABLE

from .paths import USER, InstallLayout, system_layout, user_layout
from .steps import look_up_groups, look_up_user

ADDRESS_FAMILIES = ("AF_CAN", "AF_BLUETOOTH")
_GROUPS = ("gpio", "i2c", "spi", "dialout", "plugdev", "video", "render", "bluetooth")
"""On Debian and Raspberry Pi OS, serial ports belong to dialout, USB adapters to plugdev and cameras to video."""
NAMED_GRANTS = {"microphones": "audio", "barcode-scanners": "input"}
"""The options for groups that `--hardware` leaves out, because they can record a room or read every keyboard."""

_NAMED_GRANT_ERRORS = {
    "microphones": re.compile(r"/dev/snd|PortAudioError|ALSAAudioError|No Default Input Device|Invalid input device"),
    "barcode-scanners": re.compile(r"/dev/input"),
}
_FAMILY_ERROR = re.compile(r"Address family not supported")
_DEVICE_ERROR = re.compile(
    r"""
    /dev/(?!shm|null|std) | /sys/(class|devices|bus)/
    # Libraries that are written in C often leave out the path.
    | (Permission\ denied | Operation\ not\ permitted | No\ such\ file\ or\ directory | No\ such\ device) (?![:\ ]*['"])
    | gpiochip | pin\ factory | /picamera2/ | DBus\.Error\.AccessDenied | insufficient\ permissions
    """,
    re.VERBOSE,
)
_PERMISSION_ERROR = re.compile(r"PermissionError|Permission denied")


def find_hardware_groups(root: Path | None) -> dict[str, int]:
    """Return the ids of the groups that own hardware and exist. systemd does not start a unit that names another."""
    existing = look_up_groups(root)
    return {name: existing[name] for name in _GROUPS if name in existing}


def find_named_groups(layout: InstallLayout, changes: Mapping[str, bool]) -> dict[str, int]:
    """Return the ids of the existing groups of NAMED_GRANTS that the installation has once `changes` are made."""
    existing = look_up_groups(layout.root)
    groups = {}
    for name, group in NAMED_GRANTS.items():
        is_granted = changes.get(name, layout.locate_grant_marker(name).is_file())
        if is_granted and group in existing:
            groups[group] = existing[group]
    return groups


def explain_hardware_error(text: str) -> str:
    """Return advice if the installed service may have caused a function's error, and otherwise ""."""
    is_about_family = _FAMILY_ERROR.search(text) is not None
    is_about_device = _DEVICE_ERROR.search(text) is not None
    is_about_permission = _PERMISSION_ERROR.search(text) is not None
    grant = next((name for name, pattern in _NAMED_GRANT_ERRORS.items() if pattern.search(text)), "")
    if not (grant or is_about_family or is_about_device or is_about_permission):
        return ""

    layout = _find_own_installation()
    if layout is None:
        return ""

    if grant:
        if layout.system and not layout.locate_grant_marker(grant).is_file():
            return f"to grant access, run `sudo edgewater agent install --{grant}` on the device"
        return ""
    if layout.has_hardware:
        if layout.system and is_about_device and is_about_permission:
            return "--hardware grants only the devices of groups such as gpio, i2c, spi, dialout and video"
        return ""
    if layout.system:
        return "if it needs hardware, run `sudo edgewater agent install --hardware` on the device"
    # A user's unit hides no devices.
    return "for CAN or Bluetooth, run `edgewater agent install --user --hardware`" if is_about_family else ""


def _find_own_installation() -> InstallLayout | None:
    """Return the layout of the service that this process belongs to, or None if it was started by hand."""
    service_user = look_up_user(None, USER)
    if service_user is not None and service_user.user == os.geteuid():
        layout = system_layout()
    elif WORK_VARIABLE in os.environ and os.path.isabs(os.environ.get("HOME", "")):
        layout = user_layout(os.environ, os.getuid())
    else:
        return None
    return layout if layout.unit.exists() else None
