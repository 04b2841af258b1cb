"""Test `edgewater check` on good and broken projects, and that `up` comes to the same verdict on each."""

import os
import socket
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.errors import StopError
from edgewater_server.operations.check import isolation
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from tests.support.data.damaged_lake import append_readings
from tests.support.data.registered_jobs import HOURLY, build_job
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = "from edgewater import every\n\n@every(1)\ndef boiler():\n    return {'temperature': 71.5}\n"
APP = "from flask import Flask\n\napp = Flask(__name__)\napp.run()\n"
RELAY = "from edgewater import on_stream\n\n@on_stream('{0}', stream='{1}')\ndef {0}_to_{1}(rows):\n    return rows\n"
JOB = "from edgewater import Job\n\njob = Job('{}')\njob.sql('{}', {!r})\n"
QUERY = "SELECT device, ts, value FROM readings"
RULE = "[[alarms]]\nname = '{}'\nreading = '{}'\nabove = 80\nto = []\n"
HTTP_MAPPING = "[[mappings]]\nname = 'web'\npreset = 'telegraf'\nhttp_token = 'file:token'\n"
GOOD_FILES = {
    "boiler.py": FUNCTION,
    "hello.py": APP,
    "heat.py": JOB.format("heat", "hot", QUERY),
    "usage.sql": "SELECT count(*) AS n FROM hot",
}
GOOD_SETTINGS = RULE.format("too hot", "temperature") + "[[mappings]]\nname = 'house'\npreset = 'number'\n"


def broken(files, settings, location, words, *, in_ci=False):
    """Return a project with one mistake, its location, and words that `check` and `up` must both say."""
    return pytest.param(files, settings, location, words, id=words, marks=() if in_ci else pytest.mark.extended)


BROKEN = [
    broken({"a.py": "def f(:\n"}, "", "a.py:1", "SyntaxError"),
    broken({"a.py": "x = 1\n"}, "", "a.py", "has nothing to run"),
    broken({"a.py": FUNCTION + "import nope\n"}, "", "a.py:6", "No module named 'nope'"),
    broken({"a.py": APP + "1 / 0\n"}, "", "a.py:5", "ZeroDivisionError"),
    broken({"a.py": FUNCTION, "b.py": FUNCTION}, "", "b.py:4", "has a function boiler too"),
    broken({"a.py": RELAY.format("x", "y"), "b.py": RELAY.format("y", "x")}, "", "b.py:4", "in a cycle", in_ci=True),
    broken({"a.py": JOB.format("a", "t", "SELECT valeu FROM readings")}, "", "a.py:4", "valeu"),
    broken({"a.sql": "SELEC 1"}, "", "a.sql:1", "SELEC"),
    broken({"a.py": JOB.format("a", "t", QUERY), "t.sql": QUERY}, "", "t.sql:1", "is a query of job", in_ci=True),
    broken({"a.sql": "FROM b", "b.sql": "FROM a"}, "", "b.sql:1", "reads"),
    broken({}, "[worker\n", "edgewater.toml:3", "this is not TOML", in_ci=True),
    broken({}, "fils = []\n", "edgewater.toml:3", "did you mean files?"),
    broken({}, "[worker]\njob = 'a.py'\n", "edgewater.toml:4", "runs the default job"),
    broken({}, "[log]\nincoming_bytes_max = '2MiB'\n", "edgewater.toml:4", "incoming_bytes_max"),
    broken({}, "[mqtt]\ngrants = 'lamp read home/#'\n", "edgewater.toml:4", "belong to a broker with identity"),
    broken({"a.py": FUNCTION}, "[agent]\nsend_interval_s = 0.5\n", "edgewater.toml:4", "use at least 1", in_ci=True),
    broken({}, "[[calls]]\nsafe = true\n", "edgewater.toml:3", "the function is missing"),
    broken({}, "[[mapping]]\nname = 'a'\n", "edgewater.toml:3", "did you mean [[mappings]]?"),
    broken({}, "[mappings]\nname = 'a'\n", "edgewater.toml:3", "write one [[mappings]] table"),
    broken({}, "[[alarm]]\nname = 'a'\n", "edgewater.toml:3", "did you mean [[alarms]]?"),
    broken({"token": "short"}, HTTP_MAPPING, "edgewater.toml:3", "needs at least", in_ci=True),
    broken({}, "[to.db]\npython = 'db.py:store'\n" + RULE.format("a", "t"), "edgewater.toml:4", "does not exist"),
]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)


def write_project(files, settings=""):
    """Write a project into the current folder. `settings` starts at line 3."""
    for name, text in files.items():
        Path(name).write_text(text)
    listed = [name for name in files if name.endswith((".py", ".sql"))]
    Path("edgewater.toml").write_text(f"[project]\nfiles = {listed}\n{settings}")
    Path("edgewater.toml").chmod(0o644)


def check(*arguments):
    done = run(edgewater("check", *arguments))
    assert "Traceback" not in done.stderr
    return done.returncode, done.stdout.splitlines()


def list_locations(lines, kind):
    return [line.split()[1].rstrip(":") for line in lines if line.startswith(f"{kind}: ")]


def read_tree(folder):
    return {path: path.is_file() and path.read_bytes() for path in Path(folder).rglob("*")}


def test_good_project_passes_and_nothing_is_created_called_or_sent():
    marks_call = "    open('called', 'w')\n"
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        settings = GOOD_SETTINGS + f"mqtt = 'mqtt://{address}'\n[to.hook]\nhttp = 'http://{address}/'\n"
        settings += f"[to.db]\npython = 'db.py:store'\n[kafka_client]\nbootstrap_servers = '{address}'\n"
        write_project(GOOD_FILES | {"boiler.py": FUNCTION.replace("    return", marks_call + "    return")}, settings)
        Path("db.py").write_text("print('loading')\ndef store(rows):\n" + marks_call)
        before = read_tree(".")

        status, lines = check()

        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
    assert lines == [
        "functions: boiler, hello",
        "jobs: heat, usage",
        "mappings: house",
        "alarm rules: too hot",
        "receivers: hook, db",
        "no errors",
    ]
    assert status == 0
    assert read_tree(".") == before


@pytest.mark.parametrize(("files", "settings", "location", "words"), BROKEN)
def test_broken_project_gets_one_error_with_its_location(files, settings, location, words):
    write_project(files, settings)

    status, lines = check()

    assert (status, list_locations(lines, "error"), lines[-1]) == (1, [location], "1 error"), lines
    assert words in "\n".join(lines)


@pytest.mark.extended
@pytest.mark.parametrize(("files", "settings", "location", "words"), BROKEN)
def test_up_refuses_or_reports_what_check_rejects(tmp_path, files, settings, location, words):
    write_project(files, settings.replace("file:", f"file:{tmp_path}/"))  # The process runs in another folder.
    up = RunningStack(tmp_path / "edgewater-data", "--config", str(tmp_path / "edgewater.toml"), "--mqtt-port", "0")
    try:
        up.product.start()
        until(lambda: not up.product.alive or "Ctrl-C ends" in up.output, what="the end of the start")
        if up.product.alive:
            until(lambda: words in str(up.status()[1]["problems"]), what=f"a problem in {location}")
        else:
            assert up.product.wait() == 1
            assert words in up.output
    finally:
        up.product.kill()


@pytest.mark.extended
def test_up_runs_what_check_accepts(tmp_path):
    write_project(GOOD_FILES, GOOD_SETTINGS)
    assert check()[0] == 0
    up = RunningStack(tmp_path / "edgewater-data", "--config", str(tmp_path / "edgewater.toml"), "--mqtt-port", "0")
    try:
        up.start()
        until(lambda: up.rows() and up.status()[0] == 0, what="rows, and no problem")
        assert check()[0] == 0, "also beside the running stack"
    finally:
        up.product.kill()


def test_all_mistakes_are_reported_in_one_run_without_follow_up_errors():
    settings = """\
[workr]  # wrong
[worker]
commit_intervall_s = 1  # wrong
retention = "soon"  # wrong
job = "a.py"  # wrong
[bridge]
bootstrap_servers = "log:9092"  # wrong
[display]
timezone = "Mars"  # wrong
[[alarm]]  # wrong
[to.first]
htp = "http://localhost/"  # wrong
per_huor = 1  # wrong
[to.second]
http = "localhost"  # wrong
[[alarms]]
name = "misspelled"
abvoe = 80  # wrong
[[alarms]]
name = "valid, but its receiver and the time zone are not"
silent = "1m"
hours = "Mon-Fri 08:00-17:00"
to = "first"
[[alarms]]
name = "unknown receiver"
silent = "1m"
to = "third"  # wrong
[[calls]]  # wrong
[[calls]]  # wrong
[[mappings]]  # wrong
[[mappings]]
name = "b"
preset = "numbr"  # wrong
"""
    job = JOB.format("heat", "hot", QUERY)
    exits = "import os\n" + job + "os._exit(0)\n"
    files = {"a.py": "def f(:\n", "b.py": FUNCTION, "c.py": FUNCTION, "d.py": exits, "e.py": job, "f.py": job}
    write_project(files | {"gone.py": ""}, settings)
    os.remove("gone.py")

    status, lines = check()

    wrong = [f"edgewater.toml:{n}" for n, line in enumerate(settings.splitlines(), 3) if line.endswith("# wrong")]
    assert list_locations(lines, "error") == ["a.py:1", "c.py:4", "d.py", "edgewater.toml:2", *wrong, "f.py:3"], lines
    assert status == 1


def test_absent_secrets_and_certificates_are_warnings():
    os.mkfifo("pipe")
    receiver = "[to.hook]\nhttp = 'env:NO_SUCH_HOOK'\nsecret = 'file:pipe'\njson = { text = 'file: {name}' }\n"
    write_project({}, HTTP_MAPPING + receiver + "[mapping]\nhttp_host = '0.0.0.0'\nhttp_certificate_dir = 'tls'\n")

    status, lines = check()

    assert list_locations(lines, "warning") == ["edgewater.toml:6", "edgewater.toml:8", "edgewater.toml:13"]
    assert (status, lines[-1]) == (0, "no errors, 3 warnings")


def test_names_that_match_nothing_in_the_lake_are_warnings_and_the_lake_is_unchanged():
    with open_commits("edgewater-data/lake", create=True) as lake:
        append_readings(lake, "pi4")
    settings = "[worker]\nretention = 'reading=30d'\n" + RULE.format("known", "a") + RULE.format("unknown", "c")
    settings += "[[alarms]]\nname = 'on a new table'\ntable = 'hot'\nends_after = '1h'\nto = []\n"
    write_project({"hot.sql": QUERY + " WHERE name = 'd'", "usage.sql": "SELECT count(*) AS n FROM hot"}, settings)
    before = read_tree(".")

    status, lines = check()

    assert list_locations(lines, "warning") == ["edgewater.toml:4", "edgewater.toml:10", "hot.sql:1"], lines
    assert "did you mean 'readings'?" in lines[-4]
    assert status == 0
    assert read_tree(".") == before


def test_job_that_only_the_existing_lake_refuses_is_an_error():
    with open_commits("site/lake", create=True) as lake:
        lake.write({"hot": pa.table({"value": [1.0]})})
    Path("hot.sql").write_text(QUERY)

    status, lines = check("hot.sql", "--dir", "site", "--mqtt-port", "0")

    assert status == 1
    assert lines[-2].startswith("error: hot.sql:1: job hot is refused: the lake has a table hot with rows of its own")


def test_retention_that_will_stop_an_unchanged_table_is_a_warning_at_its_query():
    monthly = HOURLY.replace("1 hour", "30 days")
    with open_commits("edgewater-data/lake", create=True) as lake:
        append_readings(lake, "pi4")
        register_job(lake, build_job("heat", months=monthly))
    job = f"from edgewater import Job\n\njob = Job('heat')\njob.sql('months', {monthly!r}, stored=True)\n"
    write_project({"heat.py": job}, "[worker]\nretention = 'readings=30d'\n")
    before = read_tree(".")

    status, lines = check()

    assert lines[-2].startswith("warning: heat.py:4: table months of job heat will stop: retention deletes rows")
    assert (status, lines[-1]) == (0, "no errors, 1 warning")
    assert read_tree(".") == before


def test_retention_that_the_worker_refuses_for_a_view_of_minutes_is_an_error():
    open_commits("edgewater-data/lake", create=True).close()
    assert run(edgewater("lake", "minutes", "view")).returncode == 0
    write_project({}, "[worker]\nretention = 'readings=30d'\n")

    status, lines = check()

    assert status == 1
    assert lines[-2].startswith("error: edgewater.toml:4: retention would keep readings_1m longer")


def test_job_logs_the_warnings_of_check_when_it_starts():
    open_commits("edgewater-data/lake", create=True).close()
    Path("usage.sql").write_text("SELECT last(value) AS kwh FROM readings")
    warning = "usage.sql:1: usage: last() depends on which row came first"

    done = run(edgewater("jobs", "run", "usage.sql"))

    assert done.returncode == 0, done.stderr
    assert warning in done.stderr
    assert warning in check("usage.sql")[1][-2]


def test_folder_without_a_project_fails():
    Path("edgewater.toml").write_text("[worker]\n")

    status, (warning, error, _) = check()

    assert status == 1
    assert "has no [project] table" in warning
    assert "nothing to check" in error


def test_file_that_hangs_is_stopped_and_its_line_is_named(monkeypatch):
    monkeypatch.setattr(isolation, "TIMEOUT_S", 1.0)
    file = Path("slow.py")
    file.write_text("import threading\nthreading.Event().wait()\n")

    with pytest.raises(StopError, match=r"^slow.py:2: loading takes more than 1 s"):
        isolation.run_isolated("stream_jobs.jobs.loader:load_module", {"file": file}, object, file)


def test_project_may_use_new_syntax_and_type_hints_that_only_a_type_checker_imports():
    header = """from typing import TYPE_CHECKING
if TYPE_CHECKING:
    from stubs import Rows
type Pair[T] = tuple[T, Rows]
try:
    LABEL = t"{TYPE_CHECKING}"
except KeyError, IndexError:
    pass
"""
    sources = {
        "boiler.py": FUNCTION.replace("boiler()", "boiler[T]() -> Rows"),
        "hello.py": "def app(environ: Rows, start_response: Rows) -> Rows: ...\n",
        "heat.py": "from edgewater import Job\njob = Job('heat')\n@job.step(stream='readings', table='hot')\n"
        "def hot(rows: Rows) -> Rows: ...\n",
    }
    write_project({name: header + source for name, source in sources.items()}, "[to.db]\npython = 'db.py:store'\n")
    Path("db.py").write_text(header + "def store(rows: Rows) -> None: ...\n")

    assert check() == (0, ["functions: boiler, hello", "jobs: heat", "receivers: db", "no errors"])
