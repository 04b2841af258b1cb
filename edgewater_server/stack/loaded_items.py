"""Wait until an agent has loaded the user's functions, and list what a started stack has loaded.

Limits: function files must load within LOADING_TIMEOUT_S.
"""

import time
from collections.abc import Callable, Sequence

from edgewater.errors import StopError
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import import_settings_class
from edgewater.status.agent import AgentStatus
from edgewater.status.jobs import WorkerStatus
from edgewater_server.serving.supervisor import SLOW_START_NOTICE_S, Supervisor
from edgewater_server.stack_files.configuration import StackConfig

LOADING_TIMEOUT_S = 30.0
_POLL_INTERVAL_S = 0.05


def check_functions_loaded(status: AgentStatus) -> tuple[bool, str]:
    """Return whether the agent's `status` shows all functions as loaded, and the first load error or ""."""
    for function in status.functions:
        if not function["version"] and function["last_error"]:
            return False, f"{function['name']}: {function['last_error']}"
    return bool(status.functions) and all(function["version"] for function in status.functions), ""


def wait_for_functions(supervisor: Supervisor, agent: str, log_event: Callable[[str], None]) -> None:
    """Return once the service `agent` has loaded its functions. Raise StopError if it cannot."""
    deadline_s = time.monotonic() + LOADING_TIMEOUT_S
    notice_at_s = time.monotonic() + SLOW_START_NOTICE_S
    while True:
        loaded, failure = check_functions_loaded(supervisor.status(agent, AgentStatus) or AgentStatus())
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
    agent_status = supervisor.status(agent, AgentStatus) if agent else None
    functions = () if agent_status is None else agent_status.functions
    workers = {name: supervisor.status(name, WorkerStatus) for name in job_workers}
    retention = load_settings(import_settings_class("worker"), "worker", file=configuration.file).retention
    return {
        "functions": [function["name"] for function in functions],
        "jobs": [f"{name} (loading)" if worker is None else worker.job for name, worker in workers.items()],
        "mappings": configuration.list_names("mappings", "name"),
        "alarm rules": configuration.list_names("alarms", "name"),
        "controls": configuration.list_sections("controls"),
        "results": configuration.list_names("results", "table"),
        "call rules": configuration.list_names("calls", "function"),
        "retention": [retention] if retention else [],
    }
