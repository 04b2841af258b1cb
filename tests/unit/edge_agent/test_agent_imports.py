"""An agent that has not opted in to deployments loads none of their code."""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import pathlib, sys
from edge_agent.agent import Agent
from edge_agent.settings import AgentSettings

Agent(AgentSettings(dir=pathlib.Path(sys.argv[1])), [])
print([name for name in sys.modules if name.endswith((".deployments", ".releases"))])
"""


def test_agent_without_the_setting_imports_no_deployment_code(tmp_path: Path) -> None:
    assert subprocess.check_output([sys.executable, "-c", PROGRAM, str(tmp_path)], text=True) == "[]\n"
