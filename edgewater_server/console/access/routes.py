"""Say who may use each of the console's routes.

A route that is missing here is closed to limited viewers, and fails the test of routes. Before a route becomes LIMITED,
its handler must restrict everything that it returns, counts or caches to `request.scope["visible"]`.
"""

from enum import IntEnum

from edgewater_server.console.pages import ASSETS_PREFIX, PAGES


class Audience(IntEnum):
    """The least that a client must be. Each one may also use the routes of those before it."""

    PUBLIC = 0
    LIMITED = 1
    VIEWER = 2
    EDITOR = 3


_ASSETS = ASSETS_PREFIX + "{address:path}"
ROUTES = {
    f"GET {_ASSETS}": Audience.PUBLIC,
    "GET /signin.html": Audience.PUBLIC,
    "GET /": Audience.LIMITED,
    "GET /index.html": Audience.LIMITED,
    "GET /devices.html": Audience.LIMITED,
    "GET /device.html": Audience.LIMITED,
    "GET /alarms.html": Audience.LIMITED,
    "GET /dashboards.html": Audience.LIMITED,
    "GET /dashboard.html": Audience.LIMITED,
    "GET /charts.html": Audience.LIMITED,
    "GET /settings.js": Audience.LIMITED,
    "GET /api/me": Audience.LIMITED,
    "GET /api/overview": Audience.LIMITED,
    "GET /api/live": Audience.LIMITED,
    "GET /api/devices": Audience.LIMITED,
    "GET /api/values": Audience.LIMITED,
    "GET /api/device": Audience.LIMITED,
    "GET /api/newest": Audience.LIMITED,
    "GET /api/series": Audience.LIMITED,
    "GET /api/selected-readings": Audience.LIMITED,
    "GET /api/columns": Audience.LIMITED,
    "GET /api/kinds": Audience.LIMITED,
    "GET /api/alarms": Audience.LIMITED,
    "GET /api/controls": Audience.LIMITED,
    "POST /api/do/control": Audience.LIMITED,  # Its handler checks the control's `users`.
    "GET /ask.html": Audience.VIEWER,
    "GET /deployments.html": Audience.VIEWER,
    "GET /jobs.html": Audience.VIEWER,
    "GET /calls.html": Audience.VIEWER,
    "GET /import.html": Audience.VIEWER,
    "GET /api/dashboards": Audience.LIMITED,
    "GET /api/dashboard": Audience.LIMITED,
    "GET /api/dashboard-data": Audience.LIMITED,
    "GET /api/current-values": Audience.LIMITED,
    "GET /api/selection": Audience.LIMITED,
    "GET /api/download": Audience.LIMITED,
    "GET /api/dashboard-export": Audience.VIEWER,
    "GET /api/control-names": Audience.VIEWER,
    "GET /api/job-columns": Audience.VIEWER,
    "GET /api/job-names": Audience.VIEWER,
    "GET /api/tracebacks": Audience.VIEWER,
    "GET /api/calls": Audience.VIEWER,
    "GET /api/deployments": Audience.VIEWER,
    "GET /api/deployment": Audience.VIEWER,
    "GET /api/device-deployments": Audience.VIEWER,
    "GET /api/jobs": Audience.VIEWER,
    "GET /api/letter": Audience.VIEWER,
    "GET /api/tables": Audience.VIEWER,
    "GET /api/import/{id}": Audience.VIEWER,
    "GET /api/imports": Audience.VIEWER,
    "POST /api/ask": Audience.VIEWER,
    "POST /api/csv": Audience.VIEWER,
    "POST /api/xlsx": Audience.VIEWER,
    "POST /api/arrow": Audience.VIEWER,
    "GET /metrics": Audience.VIEWER,
    "GET /grafana/status": Audience.VIEWER,
    "GET /grafana/problems": Audience.VIEWER,
    "GET /grafana/devices": Audience.VIEWER,
    "GET /grafana/names": Audience.VIEWER,
    "GET /grafana/series": Audience.VIEWER,
    "GET /grafana/query": Audience.VIEWER,
    "GET /grafana/dashboard.json": Audience.VIEWER,
    "GET /grafana/alerts.yml": Audience.VIEWER,
    "POST /api/dashboard-preview": Audience.EDITOR,
    "POST /api/do/save-dashboard": Audience.EDITOR,
    "POST /api/do/delete-dashboard": Audience.EDITOR,
    "POST /api/do/confirm": Audience.EDITOR,
    "POST /api/do/mute": Audience.EDITOR,
    "POST /api/do/note": Audience.EDITOR,
    "POST /api/do/close": Audience.EDITOR,
    "POST /api/do/register": Audience.EDITOR,
    "POST /api/do/pause": Audience.EDITOR,
    "POST /api/do/resume": Audience.EDITOR,
    "POST /api/do/rollback": Audience.EDITOR,
    "POST /api/do/file": Audience.EDITOR,
    "POST /api/do/file/{id}": Audience.EDITOR,
    "POST /api/do/plan/{id}": Audience.EDITOR,
    "POST /api/do/import/{id}": Audience.EDITOR,
    "POST /api/do/preview-undo": Audience.EDITOR,
    "POST /api/do/undo-import": Audience.EDITOR,
}
LIMITED_PAGES = [name for name in PAGES if ROUTES.get(f"GET /{name}.html") is Audience.LIMITED]


def get_audience(method: str, path: str) -> Audience:
    """Return who may send a request. Paths that are not listed literally need a viewer to GET, or else an editor."""
    if method not in ("GET", "HEAD"):
        return ROUTES.get(f"{method} {path}", Audience.EDITOR)

    route = _ASSETS if path.startswith(ASSETS_PREFIX) else path
    return ROUTES.get(f"GET {route}", Audience.VIEWER)
