"""`edgewater doctor --security` reports the confinement that the running console has, and not its own."""

import subprocess
import sys
from pathlib import Path

import lake
from edgewater.cli.main import main
from tests.support.services.query_processes import NO_LANDLOCK
from tests.support.wait import until


def test_doctor_reports_that_the_console_lacks_landlock(tmp_path: Path, capsys) -> None:
    lake.open(tmp_path / "lake", create=True).close()
    program = f"from lake.query.confined import landlock; {NO_LANDLOCK}; from edgewater.cli.main import main; main()"
    options = ["--dir", tmp_path, "--run-dir", tmp_path / "run", "--port", "0"]

    with subprocess.Popen([sys.executable, "-c", program, "console", *options]) as console:
        try:
            until((tmp_path / "run" / "console.json").exists, what="the console's status")
            main(["doctor", "--security", "--json", "--dir", str(tmp_path)])
        finally:
            console.terminate()

    assert "only checks of the SQL keep the console's queries from writing files" in capsys.readouterr().out
