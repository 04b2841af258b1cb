"""The command `edgewater`: its commands, what it imports, and how it fails."""

from __future__ import annotations

import argparse
import errno
import re
import shlex
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

from edgewater.cli import dispatch
from edgewater.cli.dispatch import command_parser
from edgewater.cli.main import COMMANDS, GROUPS, help_text, main
from edgewater.errors import RetryError, StopError
from tests.kit.wait import DEADLINE_S

ROOT = Path(__file__).parents[4]


def command_that(monkeypatch: pytest.MonkeyPatch, error: Exception | int) -> None:
    """A command `test` whose subcommand `go` raises or returns `error`."""

    def add(parser: argparse.ArgumentParser) -> None:
        subcommands = parser.add_subparsers(required=True)

        def run(_arguments: argparse.Namespace) -> int:
            if isinstance(error, int):
                return error
            raise error

        subcommands.add_parser("go").set_defaults(run=run)

    monkeypatch.setattr(dispatch, "_add_commands", lambda _name, parser: add(parser))
    monkeypatch.setitem(COMMANDS, "test", ("none:none", "for this test"))


class TestErrors:
    @pytest.mark.parametrize("error", [StopError("do this"), RetryError("do this")])
    def test_one_line_and_status_one(
        self, error: Exception, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        """An error raised on purpose is one line for a person, without a traceback."""
        command_that(monkeypatch, error)
        assert main(["test", "go"]) == 1
        assert capsys.readouterr().err == "edgewater: do this\n"

    def test_debug_shows_where(self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
        """With --debug the traceback comes first."""
        command_that(monkeypatch, StopError("do this"))
        assert main(["--debug", "test", "go"]) == 1
        assert "Traceback" in capsys.readouterr().err

    @pytest.mark.parametrize(
        ("module", "extra"),
        [("pyarrow.parquet", "lake"), ("faust", "stream"), ("amqtt.broker", "embedded"), ("x", "all")],
    )
    def test_a_missing_package_names_the_extra(
        self, module: str, extra: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        """What to install, in one line."""
        command_that(monkeypatch, ModuleNotFoundError(f"No module named '{module}'", name=module))
        assert main(["test", "go"]) == 1
        err = capsys.readouterr().err
        assert f"pip install 'edgewater[{extra}]'" in err
        assert err.count("\n") == 1

    def test_a_missing_module_of_ours_is_a_fault(
        self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        """A module of Edgewater itself that is missing is no matter of extras."""
        command_that(monkeypatch, ModuleNotFoundError("No module named 'lake.cli.commands'", name="lake.cli.commands"))
        assert main(["test", "go"]) == 70
        err = capsys.readouterr().err
        assert "this is a bug in Edgewater" in err
        assert "pip install" not in err

    def test_a_fault_is_one_line_that_says_so(
        self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        """A fault of the program has a status of its own; --debug, before or after the command, shows where it is."""
        command_that(monkeypatch, ValueError("a fault"))
        assert main(["test", "go"]) == 70
        assert capsys.readouterr().err == (
            "edgewater: unexpected error: ValueError: a fault; this is a bug in Edgewater: "
            "run again with --debug and report it\n"
        )
        for words in (["--debug", "test", "go"], ["test", "go", "--debug"], ["test", "--debug", "go"]):
            assert main(words) == 70
            err = capsys.readouterr().err
            assert "Traceback" in err
            assert err.endswith("please report it\n")

    @pytest.mark.parametrize(
        ("error", "words"),
        [
            (OSError(errno.ENOSPC, "No space", "spool/x"), "spool/x: no space is left on its disk; free some"),
            (OSError(errno.EACCES, "Denied", "/etc/x"), "/etc/x: user "),
            (OSError(errno.EADDRINUSE, "In use", None), "In use: another process listens there; end that one, or give"),
            (OSError(errno.EFBIG, "Too large", "a"), "a: the file size limit is reached; raise the limit"),
            (OSError(errno.EXDEV, "Cross-device", "a", None, "b"), "a and b: Cross-device; check the path"),
            (FileNotFoundError(errno.ENOENT, "No such file", "none.py"), "none.py: it does not exist; check the path"),
            (ConnectionRefusedError(errno.ECONNREFUSED, "Refused"), "Refused: nothing listens there; start it"),
            (MemoryError(), "not enough memory; free some"),
            (sqlite3.OperationalError("database or disk is full"), "database or disk is full; check the disk"),
            (StopError("url mqtt://me:secret@h is wrong"), "url mqtt://***@h is wrong"),
            (StopError("device \x1b[2Jpump\nsecond line"), "device \\x1b[2Jpump\n  second line"),
        ],
    )
    def test_what_the_system_refuses(
        self, error: Exception, words: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        """A full disk, missing rights, a taken port and so on: the path, what it means, and the next step."""
        command_that(monkeypatch, error)
        assert main(["test", "go"]) == 1
        err = capsys.readouterr().err
        assert err.startswith("edgewater: ")
        assert words in err
        assert "Traceback" not in err

    def test_a_system_error_about_nothing_is_a_fault(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """An error of the system without a path, of a kind that nobody expected, has to be reported."""
        command_that(monkeypatch, OSError(errno.EBADF, "Bad file descriptor"))
        assert main(["test", "go"]) == 70

    def test_ctrl_c(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Ctrl-C is status 130, as shells have it."""

        def interrupted(_name: str, _parser: argparse.ArgumentParser) -> None:
            raise KeyboardInterrupt

        monkeypatch.setattr(dispatch, "_add_commands", interrupted)
        assert main(["agent", "run"]) == 130


class TestCommands:
    def test_the_status_is_the_subcommands(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """What a subcommand returns is the exit status."""
        command_that(monkeypatch, 3)
        assert main(["test", "go"]) == 3

    def test_an_unknown_command(self, capsys: pytest.CaptureFixture[str]) -> None:
        """The nearest command is suggested."""
        assert main(["lak"]) == 2
        assert "did you mean lake?" in capsys.readouterr().err

    @pytest.mark.parametrize(
        ("word", "told"),
        [("start", "did you mean up?"), ("SQL", "did you mean query?"), ("ps", "did you mean status?"),
         ("tables", "did you mean lake tables?"), ("stop", "stop `edgewater up` with Ctrl-C")],
    )  # fmt: skip
    def test_a_command_of_other_programs(self, word: str, told: str, capsys: pytest.CaptureFixture[str]) -> None:
        """What others call it leads to ours."""
        assert main([word]) == 2
        assert told in capsys.readouterr().err

    def test_an_unlike_command(self, capsys: pytest.CaptureFixture[str]) -> None:
        """Where none is near, all are listed."""
        assert main(["zzzz"]) == 2
        assert "up, import, query" in capsys.readouterr().err

    def test_options_after_the_command_are_the_commands(self, capsys: pytest.CaptureFixture[str]) -> None:
        """`edgewater agent run --help` is the subcommand's help, with every setting."""
        with pytest.raises(SystemExit) as ended:
            main(["agent", "run", "--help"])
        assert ended.value.code == 0
        out = capsys.readouterr().out
        assert "--mqtt" in out
        assert "--drain-timeout-s" in out

    @pytest.mark.parametrize("words", [["--help"], ["-h"], ["help"], ["--debug", "--help"]])
    def test_help_fits_a_screen_and_starts_with_what_people_do_first(
        self, words: list[str], capsys: pytest.CaptureFixture[str]
    ) -> None:
        """24 lines of 80 columns, and the shell's prompt below them."""
        assert main(words) == 0
        lines = capsys.readouterr().out.splitlines()
        assert len(lines) < 24
        assert max(map(len, lines)) <= 80
        assert re.findall(r"^  (\w+)", "\n".join(lines), re.MULTILINE)[:4] == ["up", "import", "query", "status"]

    @pytest.mark.parametrize("words", [["help", "--all"], ["--help", "--all"], ["--debug", "--help", "--all"]])
    def test_all_commands_are_one_command_further(self, words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
        """Each once, in a group."""
        assert main(words) == 0
        out = capsys.readouterr().out
        assert max(map(len, out.splitlines())) <= 80
        assert sorted(name for names in GROUPS.values() for name in names) == sorted(COMMANDS)
        assert all(f"  {name:<13}{text}\n" in out for name, (_, text) in COMMANDS.items())

    def test_health_check_guide_names_existing_commands(self) -> None:
        commands = re.findall(r"^  (\S+) ?(\S*)  +[A-Z].*\?", help_text(everything=True), re.MULTILINE)
        assert len(commands) == 10
        for command, subcommand in commands:
            assert command in COMMANDS
            assert not subcommand or subcommand in command_parser(command).subcommands

    def test_help_loads_neither_parsers_nor_logging(self) -> None:
        """That is what makes it fast."""
        code = (
            "import sys; from edgewater.cli.main import main; main(['--help'])\n"
            "slow = {'argparse', 'logging', 'dataclasses', 'typing', 'importlib.metadata'} & set(sys.modules)\n"
            "assert not slow, slow"
        )
        subprocess.run(
            [sys.executable, "-S", "-c", code], check=True, timeout=DEADLINE_S, cwd=ROOT, stdout=subprocess.DEVNULL
        )

    def test_every_example_is_understood(self) -> None:
        """Each command line that a help text shows parses with the parsers that it belongs to."""
        shown = re.findall(r"^  edgewater (.*?)(?:  .*| [<>|] .*)?$", help_text(), re.MULTILINE)
        for name in COMMANDS:
            for parser in [command_parser(name), *command_parser(name).subcommands.values()]:
                shown += re.findall(r"^  edgewater (.*?)(?:  .*| [<>|] .*)?$", parser.epilog or "", re.MULTILINE)
        assert len(shown) > 15
        for line in shown:
            command, *rest = shlex.split(line)
            command_parser(command).parse_args(rest)

    def test_version(self, capsys: pytest.CaptureFixture[str]) -> None:
        """`--version` prints one line."""
        assert main(["--version"]) == 0
        assert capsys.readouterr().out.startswith("edgewater ")

    def test_only_the_wanted_command_is_imported(self) -> None:
        """`edgewater agent` loads nothing of the other rooms, and help alone nothing of the agent."""
        code = (
            "import sys; from edgewater.cli.main import main\n"
            "try: main(['agent', '--help'])\n"
            "except SystemExit: pass\n"
            "others = {m for m in sys.modules if m.split('.')[0] in"
            " ('stream_jobs', 'lake', 'edgewater_server', 'paho')}\n"
            "assert not others, others"
        )
        subprocess.run(
            [sys.executable, "-c", code], check=True, timeout=DEADLINE_S, cwd=ROOT, stdout=subprocess.DEVNULL
        )

    @pytest.mark.parametrize("module", ["edgewater", "edge_agent.cli"])
    def test_python_dash_m_runs_the_command_and_returns_its_status(self, module: str) -> None:
        """Launchers on installed devices start `python -m edge_agent.cli`."""
        done = subprocess.run(
            [sys.executable, "-m", module, "nonsense"],
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )
        assert done.returncode == 2
        assert "there is no command 'nonsense'" in done.stderr
