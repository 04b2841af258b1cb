"""Build statuses from JSON objects, as a reader gets them."""

from collections.abc import Mapping
from typing import Any

from edgewater.status.base import Status
from edgewater.status.decoding import parse_status


def parse_statuses(documents: Mapping[str, Mapping[str, Any]]) -> dict[str, Status]:
    return {name: parse_status(name, document) for name, document in documents.items()}


def make_function_entry(**fields: Any) -> Any:
    """Return an agent's entry for a loaded function that has not been called yet, changed by `fields`."""
    counters = {"calls": 0, "failed": 0, "rows": 0}
    return {"name": "boiler", "state": "running", "version": "1", "trigger": "", "last_error": "", **counters, **fields}
