"""A minimal system has no database of time zones, which rules need only if they name a zone."""

import subprocess
import sys

from tests.support.mistakes import environment_for
from tests.support.wait import DEADLINE_S

CHECK = "import sys; sys.modules['tzdata'] = None; from edgewater.cli.main import main; sys.exit(main())"


def test_rules_without_a_zone_load_without_the_database(tmp_path):
    settings = tmp_path / "edgewater.toml"
    settings.write_text('[[alarms]]\nname = "offline"\nsilent = "1m"\nto = []\n')

    command = [sys.executable, "-c", CHECK, "alarms", "check", "--config", settings]
    environment = environment_for({"PYTHONTZPATH": ""})
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=DEADLINE_S)
    assert "offline: silent for 60 s" in output
