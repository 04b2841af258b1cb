"""Turn an installation into another device, as a cloned card needs, by deleting what belongs to the former name.

A clone cannot be told from a device that is renamed. Sending the spool under the new name would double a clone's rows,
and deleting it would lose those of a renamed device, so the user decides about unsent rows.

Guarantees: nothing is deleted until the new name has its certificate. The server is not told about the former name,
which the original still uses.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from pathlib import Path

from edge_agent.spool.inspection import read_properties
from edge_agent.spool_file import FILE_NAME
from edgewater.errors import StopError
from edgewater.text.plurals import count_of

from .certificate import read_certificate_name
from .options import InstallOptions
from .paths import InstallLayout
from .uninstall import count_unsent, delete_spool, find_spool_folder, is_spool_in_use, restart_agent, stop_agent


@dataclass(frozen=True, slots=True)
class DeviceChange:
    """The change from the device `former`, whose data is in `spool`, to that of `options`."""

    former: str
    spool: Path
    options: InstallOptions
    layout: InstallLayout

    def check(self) -> None:
        """Raise StopError if it is clear already that the data cannot be deleted."""
        # Root must not follow a link that the agent's user may have made.
        if self.spool.is_symlink():
            raise StopError(f"the spool {self.spool} is a link; set dir in {self.layout.settings} to the real folder")

        # A running agent nearly always has some rows, which it sends when it is stopped.
        if not is_spool_in_use(self.spool):
            self._refuse_unsent_rows()

    def delete_former_data(self) -> None:
        """Stop the agent and delete its data. With unsent rows, start it again and raise StopError."""
        was_running = is_spool_in_use(self.spool)
        stop_agent(self.layout, self.spool)
        try:
            self.check()
        except StopError:
            if was_running or self.layout.runs_once:
                restart_agent(self.layout)
            raise

        delete_spool(self.spool)

    def _refuse_unsent_rows(self) -> None:
        if self.options.discard:
            return

        try:
            batches, rows = count_unsent(self.spool)
        except StopError as error:
            raise StopError(f"{error}. To delete this spool of {self.former}, add --discard") from None
        if batches:
            raise StopError(
                f"this machine is still {self.former}, because it has {count_of(rows, 'unsent row')} under that name. "
                "If its card is a copy, the original sends its own rows, so add --discard to delete these. Otherwise "
                "let the agent send them (`edgewater doctor` shows why it cannot), and run this command again"
            )


def find_device_change(options: InstallOptions, layout: InstallLayout) -> DeviceChange | None:
    """Return the change if `options` enroll an installed agent under another name."""
    if not options.requests_certificate:
        return None

    spool = find_spool_folder(layout)
    former = _read_spool_owner(spool) or read_certificate_name(layout.resolve(layout.identity))
    if former in ("", options.device):
        return None
    return DeviceChange(former, spool, options, layout)


def _read_spool_owner(spool: Path) -> str:
    # A damaged spool must not prevent a repair, and a dry run may lack the right to read it.
    with contextlib.suppress(StopError, PermissionError):
        if (spool / FILE_NAME).is_file():
            return read_properties(spool, "device").get("device", "")
    return ""
