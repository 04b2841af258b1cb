"""Find the targets of a panel of controls.

The answer is shared between users and may be some seconds old, so it only names the targets. The page gets their state
and the user's rights from `controls_api.py`.
"""

from typing import Any

from edgewater.errors import quote_value
from edgewater_server.alarms.controls.views import list_controls
from lake.devices.selector import Selector
from lake.snapshots.internal_snapshot import InternalSnapshot

from .document import CONTROLS_MAX, ControlsPanel
from .fleet import Fleet


def read_controls_panel(
    snapshot: InternalSnapshot, fleet: Fleet, selector: Selector, panel: ControlsPanel
) -> dict[str, Any]:
    """Return the selected targets by their devices' labels. A device needs no rows to have one."""
    views = list_controls(snapshot)
    targets = []
    for view in views:
        is_named = not panel.controls or view.control in panel.controls
        if is_named and fleet.is_selected(selector, view.device):
            targets.append({"control": view.control, "device": view.device, "label": fleet.get_label(view.device)})
    targets.sort(key=lambda target: target["label"].casefold())

    note = ""
    missing = set(panel.controls) - {view.control for view in views}
    if missing and fleet.visible is None:
        note = f"No device has the control {quote_value(min(missing))}."
    return {"targets": targets[:CONTROLS_MAX], "more": max(0, len(targets) - CONTROLS_MAX), "note": note}
