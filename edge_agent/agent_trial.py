"""Find out whether the launcher has started this version of the agent on trial (see `install/launch.py`)."""

from __future__ import annotations

import json
import sys
from pathlib import Path

from edge_agent.install import launch

_VERDICT_DELAY_S = 30.0


def read_local_trial_s() -> float:
    """Return how long after this start the trial of `edgewater agent upgrade` may last, or 0 if there is none."""
    trial = launch.read_trial(Path(sys.prefix).parent)  # Each installed version is a virtual environment.
    return float(trial["trial_s"]) + _VERDICT_DELAY_S if trial.get("state") == "trial" else 0.0


def is_on_trial(launch_variable: str) -> bool:
    """Return True at the start of an installed or a downloaded version that has yet to pass."""
    is_downloaded_trial = bool(launch_variable and json.loads(launch_variable).get("trial"))
    return is_downloaded_trial or read_local_trial_s() > 0
