"""The types with which the agent runs a deployed function file and observes how it behaves.

supervisor.deploy("boiler", DeployedSource(".../boiler.py", version=digest[:8], config={"limit": 85}))
supervisor.deployment_status("boiler").functions["read_boiler"].failed
supervisor.undeploy("boiler")
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from edge_agent.functions.ipc_messages import CounterReport
from edge_agent.functions.rows.value_types import add_type_counts

from .secret_masking import SecretMasker

HUNG_AFTER_S = 30.0

DeploymentState = Literal["switching", "loading", "running", "failed", "removing"]


@dataclass(frozen=True, slots=True)
class DeployedSource:
    """One revision of a deployment, unpacked on this device.

    Attributes:
        path: The function file. Its folder becomes the working directory of its processes.
        version: The `function_version` of its rows, which is the first 8 bytes of the release's digest.
        import_paths: The folders of unpacked wheels. They precede the agent's own packages on `sys.path`.
        config: Values for `edgewater.config`. They override the defaults in the file's header.
        secrets: More values for `edgewater.config`. They override `config` and are masked in errors and output.
    """

    path: str
    version: bytes
    import_paths: tuple[str, ...] = ()
    config: Mapping[str, Any] = field(default_factory=dict)
    secrets: Mapping[str, str] = field(default_factory=dict, repr=False)


@dataclass(slots=True)
class FunctionCounters:
    """Totals for one function since its revision was deployed, across restarts of its process.

    A process reports once a second, so the calls of its last second are missing if it dies.

    Attributes:
        calls: Finished calls, or requests of a WSGI app, including those that failed.
        failed: Calls that raised, timed out or whose rows were rejected, or 5xx responses.
        skipped: Timer calls that were not made because an earlier call or the spool took too long.
        hung: Grows by one for every HUNG_AFTER_S, or timer period if that is longer, that a call does not return.
            A function with a timeout has `timeouts` instead.
        calls_with_rows: Calls that returned at least one valid row.
        rows: The valid rows that calls returned.
        messages: MQTT messages, or batches of another function, with which the function was called.
        deaths: Processes that had loaded the file and ended without being asked to, other than those in `timeouts`.
        last_error: The most recent error with its file and line. It stays when later calls succeed.
        interval_s: The timer's period, or 0 if the function has no timer.
        http: Whether the function is a WSGI app.
        continuous: Whether the function is a `@continuous` generator.
        pause_s: For how long such a generator has not yielded.
        timeouts: Processes that were restarted for a timeout or for failed calls, or will be for a failed thread.
        left_out: The invalid values that were dropped.
        calls_with_left_out: Calls from which a value was dropped.
        left_out_reason: Why the last value was dropped.
        types: The counts of `value_types.py`. The dict is replaced and never changed, so copies can share it.
    """

    calls: int = 0
    failed: int = 0
    skipped: int = 0
    hung: int = 0
    calls_with_rows: int = 0
    rows: int = 0
    messages: int = 0
    deaths: int = 0
    last_error: str = ""
    interval_s: float = 0.0
    http: bool = False
    continuous: bool = False
    pause_s: float = 0.0
    timeouts: int = 0
    left_out: int = 0
    calls_with_left_out: int = 0
    left_out_reason: str = ""
    types: dict[str, int] = field(default_factory=dict)

    def add_report(self, report: CounterReport, previous: CounterReport) -> None:
        """Add what a process has counted between two of its reports."""
        self.calls += report.calls - previous.calls
        self.failed += report.failed - previous.failed
        self.skipped += max(0, report.missed - previous.missed)
        self.calls_with_rows += report.calls_with_rows - previous.calls_with_rows
        self.rows += report.rows - previous.rows
        self.left_out += report.left_out - previous.left_out
        self.calls_with_left_out += report.calls_with_left_out - previous.calls_with_left_out
        self.types = add_type_counts(self.types, report.new_types)


@dataclass(frozen=True, slots=True)
class DeploymentStatus:
    """A snapshot of the revision that was most recently deployed under a name.

    Attributes:
        state: `switching` while the previous processes finish, then `loading`, and then `running` or `failed`.
            A file that failed to load is tried again with a backoff.
        load_error: Why the file, or one of its functions, does not run. It is set only in the state `failed`.
        problem: Why a switch or a removal is overdue, if it is.
        functions: The counters of the functions that have loaded, by name.
    """

    state: DeploymentState
    load_error: str = ""
    problem: str = ""
    functions: Mapping[str, FunctionCounters] = field(default_factory=dict)


class DeployedRun:
    """The state that the processes of one revision share, from `deploy()` until they are replaced."""

    def __init__(self, source: DeployedSource) -> None:
        self.source = source
        self.path = os.path.abspath(source.path)
        self.masker = SecretMasker(source.secrets.values())
        self.counters: defaultdict[str, FunctionCounters] = defaultdict(FunctionCounters)

    def clean_error(self, text: str) -> str:
        """Return `text` without secrets, and with paths relative to the release as its author knows them."""
        text = self.masker.mask_error(text)
        for folder in (*self.source.import_paths, os.path.dirname(self.path)):
            text = text.replace(os.path.abspath(folder) + os.sep, "")
        return text
