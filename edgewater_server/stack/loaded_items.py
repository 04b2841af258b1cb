"""Wait until an agent has loaded the user's functions, and list what a started stack has loaded.

Limits: function files must load within LOADING_TIMEOUT_S.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from edgewater.errors import StopError
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import import_settings_class
from edgewater_server.status.raw_values import as_mappings, as_string
from edgewater_server.supervisor import SLOW_START_NOTICE_S, Supervisor

from .configuration import StackConfig

__all__ = ["check_functions_loaded", "list_loaded_items", "wait_for_functions"]

LOADING_TIMEOUT_S = 30.0
_POLL_INTERVAL_S = 0.05


def check_functions_loaded(status: Mapping[str, Any]) -> tuple[bool, str]:
    """Return whether the agent's `status` shows all functions as loaded, and the first load error or ""."""
    functions = [function for function in status.get("functions") or () if isinstance(function, dict)]
    for function in functions:
        if not function.get("version") and function.get("last_error"):
            return False, f"{function.get('name')}: {function['last_error']}"
    return bool(functions) and all(function.get("version") for function in functions), ""


def wait_for_functions(supervisor: Supervisor, agent: str, log_event: Callable[[str], None]) -> None:
    """Return once the service `agent` has loaded its functions. Raise StopError if it cannot."""
    deadline_s = time.monotonic() + LOADING_TIMEOUT_S
    notice_at_s = time.monotonic() + SLOW_START_NOTICE_S
    while True:
        loaded, failure = check_functions_loaded(supervisor.status(agent) or {})
        if failure:
            raise StopError(f"function file {failure}")
        if loaded:
            return
        if time.monotonic() > notice_at_s:
            notice_at_s = deadline_s
            log_event("still waiting for a function file to load")
        if time.monotonic() > deadline_s:
            raise StopError(
                f"the functions were not loaded after {LOADING_TIMEOUT_S:g} s; check for slow code at the top "
                f"level of each file{supervisor.describe_failure(agent)}"
            )
        if agent in supervisor.check():
            raise StopError(f"{agent} exited before its functions were loaded{supervisor.describe_failure(agent)}")
        time.sleep(_POLL_INTERVAL_S)


def list_loaded_items(
    supervisor: Supervisor, agent: str, job_workers: Sequence[str], configuration: StackConfig
) -> dict[str, list[str]]:
    """Return the names of the functions, jobs, mappings, rules and retention periods. `agent` may be ""."""
    functions = as_mappings((supervisor.status(agent) or {}).get("functions")) if agent else []
    retention = load_settings(import_settings_class("worker"), "worker", file=configuration.file).retention
    return {
        "functions": [as_string(function.get("name")) for function in functions],
        "jobs": [as_string((supervisor.status(worker) or {}).get("job")) or worker for worker in job_workers],
        "mappings": configuration.list_names("mappings", "name"),
        "alarm rules": configuration.list_names("alarms", "name"),
        "results": configuration.list_names("results", "table"),
        "call rules": configuration.list_names("calls", "function"),
        "retention": [retention] if retention else [],
    }
