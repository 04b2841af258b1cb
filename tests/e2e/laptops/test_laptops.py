"""Do a laptop's work with the modules and names that macOS or Windows lacks hidden. No real Mac or Windows is used."""

import os
import shlex
import subprocess
import sys

import pytest

import lake
from edgewater.cli.main import main
from tests.support.cases import extended_except
from tests.support.data.lake_rows import readings
from tests.support.data.wheels import build_wheel, offline_pip_variables
from tests.support.laptops import PLATFORMS, find_missing_names, laptop_command
from tests.support.services.fleet import fleet_under_up
from tests.support.services.served_console import PASSWORD, USER, serve_console
from tests.support.wait import DEADLINE_S

pytestmark = pytest.mark.timeout(300)

FUNCTION_TEST = """
from edgewater.testing import FunctionKit

with FunctionKit("boiler.py") as kit:
    kit.advance(60)
    print("rows:", bool(kit.rows()))
"""
JOB_TEST = """
from edgewater import Job
from edgewater.testing import JobKit

job = Job("all_kinds")
MEANS = "SELECT device, time_bucket(INTERVAL 1 DAY, ts, 'Europe/Berlin') AS day, avg(value) FROM readings GROUP BY ALL"
job.sql("stored", MEANS, stored=True)
job.sql("closed", "SELECT ts, value FROM readings", final="1 min")


@job.step(stream="readings", table="counts", key="device", state={"rows": 0})
def count(row, state):
    state["rows"] += 1
    return dict(state)


@job.step(stream="readings", table="copies")
def copy(rows):
    return rows.select(["ts"])


kit = JobKit(job)
kit.feed("readings", [{"name": "level", "value": 1.0}] * 3)
print({name: len(kit.tables[name]) for name in ("stored", "closed", "counts", "copies")})
"""
NOTEBOOK = """
import os, sys
import edgewater

lake = edgewater.open(sys.argv[1], ca=sys.argv[2])
print(lake.query("SELECT count(*) AS n FROM readings").dicts(), len(lake.table("readings").scan(device="cellar")))
with lake.snapshot().stream("FROM readings") as batches:
    print(sum(map(len, batches)))
"""
DEPLOYED = """# /// script
# dependencies = ["gauge"]
# ///
import gauge
from edgewater import config, every


@every(0.1)
def meter():
    print("measuring")
    return {"limit": config.get("limit", 0), "gauge": float(gauge.VERSION)}
"""


@pytest.fixture(params=extended_except(PLATFORMS, "win32"))
def laptop(request, tmp_path):
    """Return a function that runs a script, or `edgewater`, in an empty folder, and returns all that it prints."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
    login = {"EDGEWATER_USER": USER, "EDGEWATER_PASSWORD": PASSWORD}
    environment = inherited | login | offline_pip_variables(tmp_path / ".uv") | {"HOME": str(tmp_path / ".home")}

    def run(program, *arguments, status=0, stdin=""):
        words = ("-m", "edgewater") if program == "edgewater" else (program,)
        done = subprocess.run(
            laptop_command(request.param, *words, *arguments),
            cwd=tmp_path,
            env=environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=3 * DEADLINE_S,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    return run


def test_imitation_hides_what_the_platform_lacks() -> None:
    assert find_missing_names("fcntl", "win32")[1]
    assert not find_missing_names("fcntl", "darwin")[1]
    assert {"fork", "getuid", "O_DIRECTORY"} <= find_missing_names("os", "win32")[0]
    assert "pidfd_open" in find_missing_names("os", "darwin")[0]
    assert "fork" not in find_missing_names("os", "darwin")[0]


def test_functions_and_jobs_are_written_checked_and_tested(laptop, tmp_path) -> None:
    laptop("edgewater", "functions", "new", "boiler")
    assert "@every" in laptop("edgewater", "functions", "check", "boiler.py")
    (tmp_path / "function_test.py").write_text(FUNCTION_TEST)
    assert laptop("function_test.py") == "rows: True\n"
    laptop("edgewater", "jobs", "new", "heat")
    assert "job heat" in laptop("edgewater", "jobs", "check", "heat.py")
    (tmp_path / "job_test.py").write_text(JOB_TEST)
    assert laptop("job_test.py") == "{'stored': 1, 'closed': 3, 'counts': 3, 'copies': 3}\n"


def test_remote_lake_is_queried_from_python_and_the_command_line(laptop, tmp_path) -> None:
    with lake.open(tmp_path / "server" / "lake", create=True) as here:
        here.commit({"readings": readings(7, device="cellar")})
    (tmp_path / "notebook.py").write_text(NOTEBOOK)
    with serve_console(tmp_path / "server") as console:
        assert laptop("notebook.py", console.url, console.ca) == "[{'n': 7}] 7\n7\n"
        remote = ("--dir", console.url, "--ca", console.ca)
        assert "cellar" in laptop("edgewater", "query", "FROM latest", "--timezone", "Asia/Tokyo", *remote)
        for name in ("rows.xlsx", "rows.parquet", "rows.csv"):
            laptop("edgewater", "query", "FROM readings", "--output", name, *remote)
            assert (tmp_path / name).stat().st_size > 100


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with fleet_under_up(tmp_path_factory.mktemp("fleet")) as fleet:
        fleet.add_device("pump-7")
        yield fleet


def test_function_with_a_package_is_deployed_and_configured(laptop, fleet, tmp_path) -> None:
    user = f"user:{tmp_path.name[-8:].strip('_')}"
    login = shlex.split(fleet.run("enroll", user).splitlines()[0])
    laptop(*login)
    build_wheel(tmp_path / "wheels", "gauge", "2.5")
    (tmp_path / "meter.py").write_text(f"{DEPLOYED}# {user}\n")
    assert "complete" in laptop("edgewater", "deploy", "meter.py", "--to", "all", "--find-links", "wheels", "--now")
    limit = len(fleet.run("deployments", "history", "meter"))  # It differs between the platforms.
    laptop("edgewater", "config", "set", "meter", f"limit={limit}", "--now")
    laptop("edgewater", "secrets", "set", "meter", "key", "--now", stdin=f"{user}\n")
    fleet.wait_for_latest("limit", {"pump-7": limit})
    fleet.wait_for_latest("gauge", {"pump-7": 2.5})
    assert "pump-7" in laptop("edgewater", "deployments", "status", "meter")
    fleet.wait(lambda: "measuring" in laptop("edgewater", "logs", "pump-7"), "the device's log")


@pytest.mark.parametrize(
    ("laptop", "command"),
    [
        *[("win32", command) for command in ("up", "demo --plant", "status", "agent run", "worker run")],
        *[(platform, "agent install") for platform in PLATFORMS],
    ],
    indirect=["laptop"],
)
def test_command_that_needs_linux_says_so_in_one_line(laptop, tmp_path, command) -> None:
    (line,) = laptop("edgewater", *command.split(), status=1).splitlines()
    assert line.startswith("edgewater: this command needs Linux;")
    assert "container" in line
    assert list(tmp_path.iterdir()) == []


WITHOUT_STREAM_EXTRA = """
import sys

for name in ("aiokafka", "cbor2", "crc32c", "faust", "kafka", "line_protocol_parser"):
    sys.modules[name] = None

from edgewater.cli.main import main

sys.exit(main(["check"]))
"""


def test_settings_are_checked_without_the_extra_stream(tmp_path) -> None:
    (tmp_path / "edgewater.toml").write_text('[project]\n[[mappings]]\nname = "house"\npreset = "number"\n')
    command = [sys.executable, "-P", "-c", WITHOUT_STREAM_EXTRA]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert "no errors" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize("command", ["run", "rerun"])
def test_job_for_the_address_of_a_console_is_sent_to_the_server(command, capsys) -> None:
    with pytest.raises(SystemExit):
        sys.exit(main(["jobs", command, "heat.py", "--dir", "https://anna:secret@127.0.0.1:8088"]))
    message = capsys.readouterr().err
    assert "copy its files to the server" in message
    assert "secret" not in message
