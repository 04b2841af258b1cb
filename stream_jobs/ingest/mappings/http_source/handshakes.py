"""Answer what InfluxDB's clients ask before they write. No I/O.

Databases and retention policies have no effect here. Many clients refuse to write unless theirs is listed, though.

Limits: a mapping lists the last DATABASES_MAX databases that were created, until the process exits.
"""

import re
from collections import defaultdict, deque
from collections.abc import Mapping as Map
from typing import Any

from .refusals import RefusedRequestError

VERSION = "1.8-edgewater"
PROBE_ROUTES = ("ping", "health", "ready")
DATABASES_MAX = 100
_CREATE_DATABASE = re.compile(r'CREATE DATABASE (?:IF NOT EXISTS )?(?:"([^"]+)"|(\S+))', re.IGNORECASE)
_AUTOGEN_POLICY = {
    "columns": ["name", "duration", "shardGroupDuration", "replicaN", "default"],
    "values": [["autogen", "0s", "168h0m0s", 1, True]],
}


def answer_probe(route: str, parameters: Map[str, str]) -> dict[str, Any] | None:
    """Return the document for one of PROBE_ROUTES, or None if the answer has no content."""
    if route == "health":
        return {"name": "influxdb", "message": "ready for writes", "status": "pass", "checks": [], "version": VERSION}
    if route == "ready":
        return {"status": "ready"}
    is_verbose = parameters.get("verbose", "false") not in ("false", "0")
    return {"version": VERSION} if is_verbose else None


class DatabaseCatalog:
    """The names of the databases that each mapping's clients have created."""

    def __init__(self) -> None:
        self._created: defaultdict[str, deque[str]] = defaultdict(lambda: deque(maxlen=DATABASES_MAX))

    def answer_query(self, mapping: str, parameters: Map[str, str]) -> dict[str, Any]:
        """Return the document for a request to /query. Raise RefusedRequestError if it asks for data."""
        statements = parameters.get("q", "").strip().removesuffix(";").split(";")
        results = []
        for number, statement in enumerate(statements):
            series = self._run_statement(mapping, " ".join(statement.split()), parameters.get("db", ""))
            result: dict[str, Any] = {"statement_id": number}
            if series:
                result["series"] = [series]
            results.append(result)
        return {"results": results}

    def _run_statement(self, mapping: str, statement: str, database: str) -> dict[str, Any] | None:
        created = self._created[mapping]
        keywords = statement.upper()
        if match := _CREATE_DATABASE.match(statement):
            if (name := match[1] or match[2]) not in created:
                created.append(name)
            return None
        if keywords == "SHOW DATABASES":
            names = sorted({mapping, database, *created} - {""})
            return {"name": "databases", "columns": ["name"], "values": [[name] for name in names]}
        if keywords.startswith("SHOW RETENTION POLICIES"):
            return _AUTOGEN_POLICY
        if keywords.startswith(("CREATE RETENTION POLICY ", "ALTER RETENTION POLICY ")):
            return None
        raise RefusedRequestError(404, "this port only accepts writes; query the rows with `edgewater query`")
