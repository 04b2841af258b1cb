"""The errors of dashboard requests that have an HTTP status of their own."""

from __future__ import annotations

from edgewater.errors import RejectError

__all__ = ["StaleRevisionError", "UnknownDashboardError"]


class UnknownDashboardError(RejectError):
    """No dashboard has the requested id."""


class StaleRevisionError(RejectError):
    """Another user has saved the dashboard since the caller read it. Nothing was changed."""
