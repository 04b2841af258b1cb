"""Describe which failures one start of `up` tolerates. The default is none, and `unattended.py` allows more."""

import os
from collections.abc import Callable
from dataclasses import dataclass

from edgewater.status.notices import Notice

from .watched_files import Version

INGESTION = ("mqtt", "log", "bridge", "worker")
"""The services that rows from any device pass through. Once `up` runs, no other service can end it."""


@dataclass(frozen=True, slots=True)
class StandIn:
    """The last good version of the settings, and why it is used instead of the saved one."""

    version: Version
    reason: str
    has_failed_start: bool = False
    """Whether the saved version passed its check, but a service could not start with it."""


@dataclass(frozen=True, slots=True)
class BootPlan:
    is_unattended: bool = False
    """Whether `--unattended` was given, so that the output goes to a log."""
    tolerates_failures: bool = False
    """Whether broken files start from their last good versions, and services that fail are retried."""
    has_new_settings: bool = False
    """Whether the settings have never worked, so that the failure of a service counts against them."""
    stand_in: StandIn | None = None
    check_settings: Callable[[], None] | None = None
    """Raises StopError if the saved settings file must not be loaded, although it may be valid."""

    @property
    def required_services(self) -> tuple[str, ...]:
        """The services without which even a start that tolerates failures fails."""
        return (*INGESTION, "ca", "mapping", "alarms") if self.has_new_settings else INGESTION


def is_systemd_service() -> bool:
    """Return True if this is the main process of a systemd unit."""
    return os.environ.get("SYSTEMD_EXEC_PID") == str(os.getpid())


def list_unit_notices() -> list[Notice]:
    """Return a warning if this `up`, which lacks --unattended, is the main process of a systemd unit."""
    if not is_systemd_service():
        return []
    text = (
        "systemd runs `edgewater up` without --unattended, so one broken file would keep the server down after a "
        "reboot; add that option to the unit's ExecStart"
    )
    return [Notice(level="warning", kind="startup", name="unattended", text=text)]
