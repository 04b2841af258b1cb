"""Run `edgewater ...` with an agent that deploys what a file says, so that a test needs no controller and no CA.

`python -m tests.support.services.switching_agent FILE agent run ...` deploys the `DeployedSource` in FILE (JSON) as
`boiler`.
"""

import sys
from pathlib import Path
from typing import Any

import msgspec

from edge_agent import agent
from edge_agent.functions.supervision.deployed_sources import DeployedSource
from edge_agent.functions.supervision.supervisor import FunctionSupervisor
from edgewater.cli.main import main


class SwitchingSupervisor(FunctionSupervisor):
    """Reads the desired revision before each poll."""

    desired_file: Path

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options | {"accepts_deployments": True})

    def poll(self, timeout_s: float) -> None:
        self.deploy("boiler", msgspec.json.decode(self.desired_file.read_bytes(), type=DeployedSource))
        super().poll(timeout_s)


if __name__ == "__main__":
    SwitchingSupervisor.desired_file = Path(sys.argv.pop(1))
    agent.FunctionSupervisor = SwitchingSupervisor  # type: ignore[misc]  # the agent has no argument for it
    sys.exit(main())
