"""Let a restored first host replace the old one when `up` starts, and keep a replaced one from starting.

Limits: if the lake does not answer in time, the start goes on. The services then compare the generations before they
store digests, register a job or apply for the alarms (see `stream_jobs/cluster/lake_generation.py`).
"""

import subprocess
import sys
from collections.abc import Callable

from edgewater.errors import StopError
from edgewater_server.stack.event_labels import WARNING
from edgewater_server.stack.stack import Stack
from lake.stores.object_store_url import is_url
from stream_jobs.cluster.generation import check_not_replaced, has_generation, read_generation
from stream_jobs.cluster.hosts import read_cluster

from .checks import find_running_original

_TIMEOUT_S = 60.0
_CUT_OFF_TIMEOUT_S = 10.0
"""The broker starts only afterwards, so sensors wait this long for a lake that does not answer."""


def check_still_first(stack: Stack) -> None:
    """Raise ReplacedError if this host has learned that it is replaced. With its own log, it disturbs no other."""
    if stack.stack_id:  # `external_log` would load the settings at each poll.
        check_not_replaced(stack.directory)


def check_generation(stack: Stack, report: Callable[[str], None]) -> None:
    """Raise StopError if another host is the first. Call this before any service starts."""
    directory = stack.directory
    if not (stack.configuration.external_log and is_url(stack.lake) and has_generation(directory)):
        return

    cluster = read_cluster(directory)
    if cluster is not None and read_generation(directory).claim and (address := find_running_original(cluster)):
        raise StopError(
            f"the first host still runs at {address}, and {directory} would replace it; stop that host first. "
            "To practise a restore, use a copy of the project whose settings name neither its Kafka nor its bucket"
        )

    problem = _settle_in_process(stack)
    check_not_replaced(directory)
    if problem:
        report(f"{WARNING} whether another first host has replaced this one is checked later: {problem}")


def _settle_in_process(stack: Stack) -> str:
    """Return why the generations could not be compared, or ""."""
    command = [sys.executable, "-P", "-m", "stream_jobs.cluster.lake_generation", stack.lake, str(stack.directory)]
    timeout_s = _CUT_OFF_TIMEOUT_S if stack.may_be_cut_off else _TIMEOUT_S
    try:
        process = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout_s, check=False
        )
    except subprocess.TimeoutExpired:
        return f"{stack.lake} has not answered within {timeout_s:g} s"

    if process.returncode == 0:
        return ""
    return process.stderr.strip().rpartition("\n")[2] or f"the check ended with status {process.returncode}"
