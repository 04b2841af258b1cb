"""An agent that accepts deployments starts with broken function files, so that a deployment can repair it."""

import time
from pathlib import Path

import pytest

from edge_agent.agent import Agent
from edge_agent.enrollment import join
from edgewater.cli.main import main
from tests.support.fakes.identities import TestedAuthority


@pytest.mark.parametrize("joins", [False, True])
def test_broken_file_stops_only_an_agent_that_accepts_no_deployments(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], joins: bool
) -> None:
    identity = TestedAuthority(tmp_path, int(time.time())).identity(tmp_path / "identity", "pump-7")
    files = [tmp_path / "broken.py", tmp_path / "dangling.py"]
    files[0].write_text("def f(:\n")
    sources: list[str] = []

    def run(agent: Agent) -> int:
        agent._reloader.reload_changed_files()
        sources.extend(function.source.path for function in agent._supervisor.functions)
        agent._supervisor.close()
        agent._spool.close()
        return 0

    monkeypatch.setattr(Agent, "run", run)
    monkeypatch.setattr(join, "resolve_join_setting", lambda settings: settings)
    command = ["agent", "run", *map(str, files), "--identity", str(identity), "--dir", str(tmp_path / "spool")]
    command += ["--mqtt", "mqtts://127.0.0.1:1", *(["--join", "127.0.0.1:1#token"] if joins else [])]
    assert main(command) == 1
    assert "broken.py:1: SyntaxError" in capsys.readouterr().err
    assert main([*command, "--accept-deployments"]) == 0
    assert sources == list(map(str, files))
