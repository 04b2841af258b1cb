"""Run the commands that read a lake as processes: on different terminals, in pipes, and interrupted."""

import fcntl
import io
import json
import os
import pty
import signal
import struct
import subprocess
import sys
import termios
from pathlib import Path

import pyarrow.parquet as pq
import pytest

from tests.support.cases import extended_except
from tests.support.data.landed_lake import landed_lake
from tests.support.forked import ForkedProcess, run_bytes
from tests.support.wait import DEADLINE_S, until

ROOT = Path(__file__).parents[3]
_ENDLESS = "SELECT count(*) FROM range(1000000) a, range(1000000) b WHERE hash(a.range) % 7 = hash(b.range) % 11 + 1"


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Return a stack directory that contains a filled lake."""
    folder = tmp_path_factory.mktemp("up")
    landed_lake(folder / "lake")
    return str(folder)


def _command(*words: str) -> list[str]:
    return [sys.executable, "-m", "edgewater.cli.main", *words]


def _environment(**changes: str) -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("LC_", "LANG", "COLUMNS"))}
    return {**kept, "PYTHONPATH": str(ROOT), "TERM": "xterm-256color", "LC_ALL": "C.UTF-8", **changes}


def _run(*words: str, **environment: str) -> subprocess.CompletedProcess[bytes]:
    if "LC_ALL" in environment:  # The locale is read at interpreter startup, so a fork would not see it.
        return subprocess.run(_command(*words), env=_environment(**environment), capture_output=True, check=False)
    return run_bytes(_command(*words), env=_environment(**environment))


def _on_terminal(*words: str, columns: int = 80, **environment: str) -> tuple[str, int]:
    """Run a command on a pseudo-terminal. Return its output, including stderr, and its exit status."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    variables = _environment(**environment)
    process: ForkedProcess | subprocess.Popen[bytes]
    if "LC_ALL" in environment:
        process = subprocess.Popen(_command(*words), env=variables, stdin=theirs, stdout=theirs, stderr=theirs)
    else:
        process = ForkedProcess(_command(*words), environment=variables, directory=ROOT, output=theirs, read=theirs)
    os.close(theirs)
    got = b""
    while True:
        try:
            part = os.read(ours, 65536)
        except OSError:  # EIO: the other end is closed
            break
        if not part:
            break
        got += part
    os.close(ours)
    return got.decode(errors="replace").replace("\r\n", "\n"), process.wait(DEADLINE_S)


@pytest.mark.parametrize(
    "words",
    extended_except(
        [
            ["lake", "query", "SELECT count(*) AS n FROM readings"],
            ["lake", "tables"],
            ["lake", "schema", "readings_1m"],
            ["lake", "status"],
            ["lake", "log"],
            ["dead-letters", "list"],
            ["dead-letters", "show", "edgewater.batches/0/7"],
        ],
        ["lake", "status"],
        ["dead-letters", "list"],
    ),
    ids=lambda words: " ".join(words[:2]),
)
def test_lake_command_with_no_color_prints_plain_tables_that_fit_the_terminal(directory: str, words: list[str]) -> None:
    text, status = _on_terminal(*words, "--dir", directory, NO_COLOR="1")
    assert status == 0, text
    assert "\x1b" not in text
    tables = [line for line in text.splitlines() if "  " in line]
    assert all(len(line) <= 80 for line in tables), text


@pytest.mark.extended
def test_query_on_narrow_terminal_omits_columns_and_names_them(directory: str) -> None:
    text, status = _on_terminal("lake", "query", "FROM readings LIMIT 2", "--dir", directory, columns=50)
    assert status == 0
    lines = text.splitlines()
    assert all(len(line) <= 50 for line in lines[:4])
    assert lines[-1].startswith("(no room for ")
    assert lines[-1].endswith("; --format csv or json gives all)")


def test_query_on_terminal_without_utf_8_prints_only_ascii(directory: str) -> None:
    plain = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0", "PYTHONIOENCODING": "ascii"}
    text, status = _on_terminal(
        "lake", "query", "SELECT ts, value FROM readings WHERE device = 'pi4'", "--chart", "--dir", directory, **plain
    )
    assert status == 0
    assert text.isascii()
    assert "#" in text
    text, status = _on_terminal(
        "lake", "query", "SELECT 'grün' AS s, repeat('a', 200) AS l", "--dir", directory, **plain
    )
    assert status == 0
    assert "gr\\xfcn" in text
    assert "a~\n" in text


def test_csv_and_json_escape_control_characters_on_a_terminal_but_not_in_a_pipe(directory: str) -> None:
    sql = "SELECT E'\\x1b[2J' AS s"
    for form in ("csv", "json"):
        text, status = _on_terminal("lake", "query", sql, "--format", form, "--dir", directory)
        assert (status, "\x1b" in text) == (0, False)
    assert b"\x1b[2J" in _run("lake", "query", sql, "--format", "csv", "--dir", directory).stdout


def test_binary_output_is_rejected_on_a_terminal_and_written_to_a_pipe(directory: str) -> None:
    text, status = _on_terminal("lake", "query", "FROM readings", "--format", "parquet", "--dir", directory)
    assert (status, text) == (
        1,
        "edgewater: Parquet is not for a terminal; add --output FILE, or send it into a pipe\n",
    )
    found = _run("lake", "query", "FROM readings", "--format", "parquet", "--dir", directory)
    assert pq.read_table(io.BytesIO(found.stdout)).num_rows == 20
    text, status = _on_terminal("dead-letters", "show", "edgewater.batches/0/7#2", "--raw", "--dir", directory)
    assert status == 1
    assert "--raw writes bytes that a terminal may interpret as commands" in text
    found = _run("dead-letters", "show", "edgewater.batches/0/7#2", "--raw", "--dir", directory)
    assert found.stdout == b"\xed\x47\x00\x1b[2J" * 1000


@pytest.mark.extended
def test_query_writes_utf_8_to_a_pipe_in_the_c_locale(directory: str) -> None:
    found = _run(
        "lake", "query", "SELECT 'grün' AS s", "--format", "json", "--dir", directory,
        LC_ALL="C", PYTHONUTF8="0", PYTHONCOERCECLOCALE="0",
    )  # fmt: skip
    assert json.loads(found.stdout) == {"s": "grün"}
    found = _run(
        "lake", "query", "SELECT 'grün' AS s", "--format", "csv", "--dir", directory,
        LC_ALL="C", PYTHONUTF8="0", PYTHONCOERCECLOCALE="0",
    )  # fmt: skip
    assert found.stdout == '"s"\n"grün"\n'.encode()


@pytest.mark.parametrize("form", extended_except(["csv", "table"], "csv"))
def test_ctrl_c_during_query_exits_130_and_leaves_no_files(directory: str, tmp_path: Path, form: str) -> None:
    output = tmp_path / "out"
    output.mkdir()
    spill = tmp_path / "tmp"
    spill.mkdir()
    command = _command("lake", "query", _ENDLESS, "--format", form, "--output", str(output / "a"), "--dir", directory)
    with subprocess.Popen(
        command, env=_environment(TMPDIR=str(spill)), stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        until(lambda: list(spill.iterdir()))
        process.send_signal(signal.SIGINT)
        try:
            _, err = process.communicate(timeout=DEADLINE_S)
        finally:
            process.kill()  # The query never ends by itself.
    # If the interrupt lands in an import that calls exec(), Python ends by the signal after our cleanup, which shells
    # also report as 130.
    assert (process.returncode, err) in [(130, b""), (-signal.SIGINT, b"")]
    assert list(output.iterdir()) == []
    assert list(spill.iterdir()) == []


def test_ctrl_c_while_query_writes_rows_exits_130(directory: str) -> None:
    command = _command("lake", "query", "FROM range(1000000000000)", "--format", "csv", "--dir", directory)
    with subprocess.Popen(command, env=_environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.read(100_000)
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, err) == (130, b"")


@pytest.mark.parametrize("form", extended_except(["csv", "parquet"], "csv"))
def test_query_exits_0_silently_when_its_pipe_is_closed(directory: str, form: str) -> None:
    command = _command("lake", "query", "FROM range(100000000)", "--format", form, "--dir", directory)
    with subprocess.Popen(command, env=_environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.read(1)
        process.stdout.close()
        assert process.stderr.read() == b""
        assert process.wait(DEADLINE_S) == 0


def test_lake_command_with_invalid_input_exits_1_without_traceback(directory: str, tmp_path: Path) -> None:
    for words, text in (
        (["lake", "query", "SELECT valeu FROM readings"], "no column valeu; did you mean value?\n\n  LINE 1: "),
        (
            ["lake", "query", "SELECT * FROM read_text('/etc/passwd')"],
            "a query reads the lake's tables and nothing else",
        ),
        (["lake", "query", _ENDLESS, "--timeout-s", "0.1"], "the query took longer than 0.1 s"),
        (["lake", "schema", "reading"], "did you mean readings?"),
        (["lake", "status", "--device", "pi44"], "did you mean pi4?"),
        (["dead-letters", "show", "x"], "there is no dead letter 'x'"),
    ):
        found = _run(*words, "--dir", directory)
        assert (found.returncode, found.stdout) == (1, b"")
        assert found.stderr.decode().startswith("edgewater: ")
        assert text in found.stderr.decode()
        assert b"Traceback" not in found.stderr
    found = _run("lake", "tables", "--dir", str(tmp_path))
    assert found.returncode == 1
    assert f"there is no lake in {tmp_path}".encode() in found.stderr


@pytest.mark.parametrize(
    "words", extended_except([["lake", "query"], ["lake", "status"], ["dead-letters", "list"]], ["lake", "query"])
)
def test_lake_command_help_lists_examples_and_exit_statuses(words: list[str]) -> None:
    found = _run(*words, "--help")
    assert found.returncode == 0
    text = found.stdout.decode()
    assert f"examples:\n  edgewater {' '.join(words)}" in text
    assert "exit status: 0 done, 1 it failed" in text
