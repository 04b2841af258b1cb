"""Reduce a shared dashboard to what a limited viewer may see, because its selectors and SQL can name other customers.

The devices themselves are limited by `Fleet`.
"""

from typing import TYPE_CHECKING

from msgspec import UNSET
from msgspec.structs import replace

from edgewater.errors import RejectError

from .document import ChartPanel, ControlsPanel, Dashboard, Panel, SqlPanel, TablePanel, ValuePanel, decode_dashboard

if TYPE_CHECKING:
    from .fleet import Fleet


def is_shared(document: str) -> bool:
    """Return True if a stored document is shared. One that this release cannot read is not."""
    try:
        return bool(decode_dashboard(document).shared)
    except RejectError:
        return False


def reduce_dashboard(dashboard: Dashboard, fleet: Fleet) -> Dashboard:
    """Return the dashboard that is computed for the viewer of `fleet`. It opens with all of their devices."""
    panels = tuple(panel for panel in dashboard.panels if _is_shown(panel, fleet))
    return replace(dashboard, device="", site="", devices=UNSET, panels=panels)


def _is_shown(panel: Panel, fleet: Fleet) -> bool:
    if isinstance(panel, SqlPanel):
        return False
    # The title of a panel about another customer's devices may well name them.
    return not panel.selection or fleet.count(panel.selection.to_selector()) > 0


def hide_selectors(dashboard: Dashboard) -> Dashboard:
    """Return a reduced dashboard as the viewer gets it, without selectors and names of tables, rows and controls."""
    return replace(dashboard, panels=tuple(map(_hide_selector, dashboard.panels)))


def _hide_selector(panel: Panel) -> Panel:
    if isinstance(panel, ChartPanel | ValuePanel):
        return replace(panel, device="", devices=UNSET, stream=UNSET, name=UNSET)
    if isinstance(panel, TablePanel):
        return replace(panel, devices=UNSET, stream=UNSET, name=UNSET)
    if isinstance(panel, ControlsPanel):
        return replace(panel, devices=UNSET, controls=())
    return replace(panel, devices=UNSET)
