"""The errors of dashboard requests that have an HTTP status of their own, and the messages of failed panels."""

from __future__ import annotations

import logging

from edgewater.errors import EdgewaterError, RejectError
from edgewater_server.console.access.middleware import may_reveal

__all__ = ["StaleRevisionError", "UnknownDashboardError", "describe_panel_error"]

log = logging.getLogger("edgewater.console")


class UnknownDashboardError(RejectError):
    """No dashboard has the requested id."""


class StaleRevisionError(RejectError):
    """Another user has saved the dashboard since the caller read it. Nothing was changed."""


def describe_panel_error(error: EdgewaterError, *, is_limited: bool) -> str:
    """Return what a failed panel says. A limited viewer gets no message that may name files or others' data."""
    if not is_limited or may_reveal(error):
        return str(error)

    log.warning("a panel failed for a limited viewer: %s", error)
    return "the data cannot be read now; try again later, or choose a shorter time range"
