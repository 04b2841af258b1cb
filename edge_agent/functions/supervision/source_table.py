"""Decide which code runs for each source: the file that the agent was started with, or a deployment.

A deployment takes the place of the local source with its name, and is a source of its own if there is none. All its
revisions therefore have the same `FunctionSource`, and a switch is a reload (`reloads.py`) that keeps the mailboxes and
the HTTP port.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from pathlib import Path, PurePath

import msgspec

from edgewater.system.shared_files.last_good_files import is_switched_off

from .deployed_sources import DeployedRun, DeployedSource, DeploymentStatus
from .process_handle import FunctionProcess, FunctionSource


def _identify(deployed: DeployedSource | None) -> tuple[DeployedSource, bytes] | None:
    # Python considers 1, 1.0 and True equal, but a function can tell them apart.
    return None if deployed is None else (deployed, msgspec.json.encode(dict(deployed.config), order="sorted"))


class SourceTable:
    """The local sources and the deployments of one agent."""

    def __init__(self, local_sources: Sequence[FunctionSource]) -> None:
        self._local_sources = list(local_sources)
        self._runs: dict[FunctionSource, DeployedRun] = {}

    def find_source(self, name: str) -> FunctionSource:
        """Return the source under which the deployment `name` runs."""
        same_name = (source for source in self._local_sources if PurePath(source.path).stem == name)
        return next(same_name, FunctionSource(f"{name}.py"))

    def get_run(self, source: FunctionSource) -> DeployedRun | None:
        """Return the revision that should run for `source`, or None if it is not deployed."""
        return self._runs.get(source)

    def should_run(self, source: FunctionSource) -> bool:
        """Return False if `source` is a deployment that was removed and had hidden nothing, or is switched off."""
        if source in self._runs:
            return True
        return source in self._local_sources and not is_switched_off(Path(source.path))

    def set_deployment(self, source: FunctionSource, deployed: DeployedSource | None) -> bool:
        """Record the revision for `source`, or None for its removal. Return whether that is a change."""
        previous = self._runs.get(source)
        if _identify(deployed) == _identify(None if previous is None else previous.source):
            return False
        if deployed is None:
            del self._runs[source]
        else:
            self._runs[source] = DeployedRun(deployed)
        return True

    def get_status(
        self, source: FunctionSource, functions: Sequence[FunctionProcess], problem: str
    ) -> DeploymentStatus | None:
        """Return the status of the deployment under `source`, or None if it has neither a revision nor a process."""
        run = self._runs.get(source)
        own = [function for function in functions if function.source == source]
        if any(function.deployed is not run for function in own):
            return DeploymentStatus("removing" if run is None else "switching", problem=problem)
        if run is None:
            return None
        counters = {name: dataclasses.replace(totals) for name, totals in run.counters.items()}
        if error := next(filter(None, (function.not_run or function.load_error for function in own)), ""):
            return DeploymentStatus("failed", load_error=error, functions=counters)
        has_loaded = all(function.version for function in own)
        return DeploymentStatus("running" if has_loaded else "loading", functions=counters)
