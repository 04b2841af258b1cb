"""Test the error messages for mistakes in function files, job files, replays, stacks and queries."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

import lake
from edgewater.cli.dispatch import command_parser
from edgewater.cli.main import COMMANDS
from tests.support.data.lake_rows import readings
from tests.support.mistakes import mistake
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.wait import until

CSV = "time,pressure\n2026-01-01T00:00:00Z,1.5\n2026-01-01T00:00:01Z,1.6\n"


class TestFunctionFile:
    @pytest.mark.parametrize(
        ("text", "words"),
        [
            ("from edgewater import every\n\n@every(1.0)\ndef boiler(:\n    return 3\n", "boiler.py:4"),
            ("from edgewater import every\n\n1 / 0\n", "boiler.py:3"),
            ("def boiler():\n    return 3\n", "boiler.py"),
            ("from edgewater import evry\n", "boiler.py:1"),
            ("import numpie\n", "boiler.py:1"),
            ("from edgewater import every\n\n@every('soon')\ndef boiler():\n    return 3\n", "boiler.py:3"),
        ],
        ids=["syntax", "raises", "nothing declared", "mistyped import", "missing module", "wrong interval"],
    )
    def test_agent_exits_with_the_location_of_an_error_in_its_only_function_file(
        self, tmp_path: Path, text: str, words: str
    ) -> None:
        (tmp_path / "boiler.py").write_text(text)
        url = f"mqtt://127.0.0.1:{free_port()}"
        failed = mistake(tmp_path, "agent", "run", "boiler.py", "--dir", "s", "--mqtt", url)

        # The log may have one traceback, which is indented and has only the user's own frames.
        assert {Path(file).name for file in re.findall(r'File "(.+)", line', failed.err)} <= {"boiler.py"}
        replace(failed, err=failed.err.replace("\n    Traceback", "\n", 1)).says(1, words)

    def test_functions_check_reports_the_line_of_a_syntax_error(self, tmp_path: Path) -> None:
        (tmp_path / "boiler.py").write_text("from edgewater import every\n\n@every(1.0)\ndef boiler(:\n    return 3\n")
        mistake(tmp_path, "functions", "check", "boiler.py").says(1, "boiler.py:4")

    def test_functions_new_rejects_an_invalid_name_and_never_overwrites_a_file(self, tmp_path: Path) -> None:
        mistake(tmp_path, "functions", "new", "2 boilers").says(1, "2 boilers")
        (tmp_path / "boiler.py").write_text("mine")
        mistake(tmp_path, "functions", "new", "boiler").says(1, "boiler.py exists already")
        assert (tmp_path / "boiler.py").read_text() == "mine"


class TestJobFile:
    @pytest.mark.parametrize(
        ("text", "words"),
        [
            ("from edgewater import Job\n\njob = Job('alarms'\n", "alarms.py:3"),
            ("from edgewater import Job\n\n1 / 0\n", "alarms.py:3"),
            ("x = 1\n", "alarms.py declares no job"),
            ("from edgewater import Job\n\njob = Job('alarms')\n", "has nothing to do"),
            ("from edgewater import Jbo\n", "alarms.py:1"),
        ],
        ids=["syntax", "raises", "no job", "no step", "mistyped import"],
    )
    @pytest.mark.parametrize("subcommand", ["check", "run"])
    def test_error_in_a_job_file_is_reported_before_connecting_to_the_log(
        self, tmp_path: Path, subcommand: str, text: str, words: str
    ) -> None:
        (tmp_path / "alarms.py").write_text(text)
        where = ["--bootstrap-servers", f"127.0.0.1:{free_port()}", "--dir", "lake"] if subcommand == "run" else []
        lake.open(tmp_path / "lake", create=True)
        mistake(tmp_path, "jobs", subcommand, "alarms.py", *where).says(1, words)

    def test_jobs_check_reports_a_missing_file(self, tmp_path: Path) -> None:
        mistake(tmp_path, "jobs", "check", "alrams.py").says(1, "alrams.py does not exist; check the path")


class TestReplay:
    def test_replay_times_out_on_an_unreachable_broker_and_hides_the_password(self, tmp_path: Path) -> None:
        (tmp_path / "day.csv").write_text(CSV)
        url = f"mqtt://me:secret@127.0.0.1:{free_port()}"
        found = mistake(tmp_path, "agent", "replay", "day.csv", "--device", "a", "--time", "time", "--mqtt", url,
                        "--dir", "state", "--timeout-s", "1")  # fmt: skip
        found.says(1, url.replace("me:secret@", ""), "Connection refused")
        assert "secret" not in found.err

    @pytest.mark.parametrize(
        ("options", "words"),
        [
            (["--time", "tiem"], ["day.csv", "'tiem'", "did you mean"]),
            (["--time", "pressure"], ["day.csv", "no numeric column"]),
            (["--time", "time", "--speed", "fast"], ["--speed is 'fast'", "above 0"]),
            (["--time", "time", "--timezone", "Europe/Brelin"], ["Europe/Brelin"]),
            (["--time", "time", "--columns", "presure"], ["'presure'", "pressure"]),
        ],
    )
    def test_replay_names_the_value_of_an_invalid_option(
        self, tmp_path: Path, options: list[str], words: list[str]
    ) -> None:
        (tmp_path / "day.csv").write_text(CSV)
        mistake(tmp_path, "agent", "replay", "day.csv", "--device", "a", "--dir", "state", *options).says(1, *words)

    def test_replay_rejects_missing_empty_and_unsupported_files(self, tmp_path: Path) -> None:
        (tmp_path / "empty.csv").touch()
        (tmp_path / "day.xlsx").touch()
        for name, words in (("none.csv", "none.csv"), ("empty.csv", "nothing"), ("day.xlsx", "day.xlsx")):
            mistake(tmp_path, "agent", "replay", name, "--device", "a", "--time", "time", "--dir", "state").says(
                1, words
            )

    def test_replay_of_parquet_without_pyarrow_names_the_extra_to_install(self, tmp_path: Path) -> None:
        (tmp_path / "day.parquet").write_bytes(b"PAR1")
        code = "import sys\nsys.modules['pyarrow'] = None"
        mistake(
            tmp_path, "agent", "replay", "day.parquet", "--device", "a", "--time", "t", "--dir", "state", code=code
        ).says(1, "pip install '.[import]'")


class TestStack:
    def test_second_stack_in_a_directory_fails_and_the_first_keeps_running(self, tmp_path: Path) -> None:
        command = edgewater("up", "--dir", tmp_path / "data", "--mqtt-port", "0", "--http-port", "0")
        lock = tmp_path / "data" / "up.lock"
        with Product(tmp_path / "run", "up", command) as first:
            until(lambda: lock.exists() and lock.read_text().strip() == str(first.pid), what="the first one's lock")
            found = mistake(tmp_path, "up", "--dir", "data", debug=False)
            found.says(1, f"the directory data is in use by process {first.pid}", "choose another --dir")
            assert first.alive

    def test_up_reports_a_missing_function_or_job_file(self, tmp_path: Path) -> None:
        mistake(tmp_path, "up", "--functions", "boilr.py").says(1, "boilr.py does not exist; check the path")
        mistake(tmp_path, "up", "--jobs", "alrams.py").says(1, "alrams.py does not exist; check the path")

    def test_up_rejects_a_port_that_is_not_a_number(self, tmp_path: Path) -> None:
        mistake(tmp_path, "up", "--mqtt-port", "mqtt", debug=False).says(2, "--mqtt-port", "'mqtt' is not a valid port")

    def test_status_without_a_stack_names_the_directory_and_suggests_up(self, tmp_path: Path) -> None:
        mistake(tmp_path, "status", "--dir", "none", debug=False).says(1, "none", "edgewater up")


class TestQueries:
    @pytest.fixture
    def folder(self, tmp_path: Path) -> Path:
        """A directory as `edgewater up` makes it, with an empty lake."""
        lake.open(tmp_path / "edgewater-data" / "lake", create=True)
        return tmp_path

    def test_query_in_the_default_directory_names_the_wrong_word_of_invalid_sql(self, folder: Path) -> None:
        mistake(folder, "lake", "query", "SELECT * FROM raedings").says(1, "raedings")
        mistake(folder, "lake", "query", "SELEKT 1").says(1, "SELEKT")

    def test_schema_of_an_unknown_table_names_the_table(self, folder: Path) -> None:
        mistake(folder, "lake", "schema", "raedings").says(1, "raedings")

    @pytest.mark.parametrize(
        "command", [["lake", "query", "SELECT 1"], ["lake", "tables"], ["lake", "status"], ["dead-letters", "list"]]
    )
    def test_command_without_a_lake_names_the_default_directory_and_the_dir_option(
        self, tmp_path: Path, command: list[str]
    ) -> None:
        mistake(tmp_path, *command).says(1, "no lake", "edgewater-data", "--dir")
        assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("missing", "command", "extra"),
    [
        ("deltalake", ["up", "--dir", "data"], "all"),
        ("faust", ["jobs", "run", "job.py"], "stream"),
        ("duckdb", ["lake", "query", "SELECT 1"], "lake"),
        ("deltalake", ["lake", "tables"], "lake"),
    ],
)
def test_command_with_a_missing_library_names_the_package_and_its_extra(
    tmp_path: Path, missing: str, command: list[str], extra: str
) -> None:
    with lake.open(tmp_path / "edgewater-data" / "lake", create=True) as here:
        here.commit({"readings": readings(1)})
    (tmp_path / "job.py").write_text(
        "from edgewater import Job\n\njob = Job('mine')\n\n\n@job.step(stream='readings', table='mine')\n"
        "def copy(rows):\n    return rows\n"
    )
    found = mistake(tmp_path, *command, code=f"import sys\nsys.modules[{missing!r}] = None")
    found.says(1, missing, f"pip install '.[{extra}]'")


def test_help_of_every_command_has_examples() -> None:
    silent = []
    for name in COMMANDS:
        parser = command_parser(name)
        for subcommand, each in (parser.subcommands or {"": parser}).items():
            if f"edgewater {name}" not in (each.epilog or "").partition("examples:\n")[2]:
                silent.append(f"{name} {subcommand}")
    assert silent == []
