"""The errors of dashboard requests that have an HTTP status of their own, and the messages of failed panels."""

from edgewater.errors import EdgewaterError, RejectError
from edgewater_server.console.access.middleware import conceal_error, may_reveal


class UnknownDashboardError(RejectError):
    """No dashboard has the requested id."""


class StaleRevisionError(RejectError):
    """Another user has saved the dashboard since the caller read it. Nothing was changed."""


def describe_panel_error(error: EdgewaterError, *, is_limited: bool) -> str:
    """Return what a failed panel says. A limited viewer gets no message that may name files or others' data."""
    if not is_limited or may_reveal(error):
        return str(error)
    return conceal_error(error)
