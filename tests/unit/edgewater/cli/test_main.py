"""The `edgewater` command: dispatch, help, imports and error reporting."""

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
from tests.support.wait import DEADLINE_S

ROOT = Path(__file__).parents[4]


def install_fake_command(monkeypatch: pytest.MonkeyPatch, error: Exception | int) -> None:
    """Register a command `test` whose subcommand `go` raises or returns `error`."""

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
    def test_expected_error_prints_one_line_and_exits_with_1(
        self, error: Exception, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        install_fake_command(monkeypatch, error)
        assert main(["test", "go"]) == 1
        assert capsys.readouterr().err == "edgewater: do this\n"

    def test_debug_prints_the_traceback(
        self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        install_fake_command(monkeypatch, StopError("do this"))
        assert main(["--debug", "test", "go"]) == 1
        assert "Traceback" in capsys.readouterr().err

    @pytest.mark.parametrize(
        ("module", "extra"),
        [("pyarrow.parquet", "lake"), ("faust", "stream"), ("x", "all")],
    )
    def test_missing_package_names_the_extra_to_install(
        self, module: str, extra: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        install_fake_command(monkeypatch, ModuleNotFoundError(f"No module named '{module}'", name=module))
        assert main(["test", "go"]) == 1
        err = capsys.readouterr().err
        assert f"pip install '.[{extra}]'" in err
        assert err.count("\n") == 1

    def test_missing_edgewater_module_is_reported_as_a_bug(
        self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        install_fake_command(
            monkeypatch, ModuleNotFoundError("No module named 'lake.cli.commands'", name="lake.cli.commands")
        )
        assert main(["test", "go"]) == 70
        err = capsys.readouterr().err
        assert "this is a bug in Edgewater" in err
        assert "pip install" not in err

    def test_unexpected_error_exits_with_70_and_debug_works_in_any_position(
        self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        install_fake_command(monkeypatch, ValueError("a fault"))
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
    def test_system_error_is_explained_with_the_next_step(
        self, error: Exception, words: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        install_fake_command(monkeypatch, error)
        assert main(["test", "go"]) == 1
        err = capsys.readouterr().err
        assert err.startswith("edgewater: ")
        assert words in err
        assert "Traceback" not in err

    def test_os_error_without_path_or_known_errno_is_reported_as_a_bug(self, monkeypatch: pytest.MonkeyPatch) -> None:
        install_fake_command(monkeypatch, OSError(errno.EBADF, "Bad file descriptor"))
        assert main(["test", "go"]) == 70

    def test_ctrl_c_exits_with_130(self, monkeypatch: pytest.MonkeyPatch) -> None:

        def interrupted(_name: str, _parser: argparse.ArgumentParser) -> None:
            raise KeyboardInterrupt

        monkeypatch.setattr(dispatch, "_add_commands", interrupted)
        assert main(["agent", "run"]) == 130


class TestCommands:
    def test_subcommand_result_is_the_exit_status(self, monkeypatch: pytest.MonkeyPatch) -> None:
        install_fake_command(monkeypatch, 3)
        assert main(["test", "go"]) == 3

    def test_mistyped_command_suggests_the_closest(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert main(["lak"]) == 2
        assert "did you mean lake?" in capsys.readouterr().err

    @pytest.mark.parametrize(
        ("word", "told"),
        [("start", "did you mean up?"), ("SQL", "did you mean query?"), ("ps", "did you mean status?"),
         ("tables", "did you mean lake tables?"), ("stop", "stop `edgewater up` with Ctrl-C"),
         ("new", "did you mean init?"), ("validate", "did you mean check?")],
    )  # fmt: skip
    def test_command_name_from_other_programs_suggests_the_equivalent(
        self, word: str, told: str, capsys: pytest.CaptureFixture[str]
    ) -> None:
        assert main([word]) == 2
        assert told in capsys.readouterr().err

    def test_unknown_command_without_similar_name_lists_all_commands(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert main(["zzzz"]) == 2
        assert ", ".join(COMMANDS) in capsys.readouterr().err

    def test_help_after_a_subcommand_lists_its_settings(self, capsys: pytest.CaptureFixture[str]) -> None:
        with pytest.raises(SystemExit) as ended:
            main(["agent", "run", "--help"])
        assert ended.value.code == 0
        out = capsys.readouterr().out
        assert "--mqtt" in out
        assert "--drain-timeout-s" in out

    @pytest.mark.parametrize("words", [["--help"], ["-h"], ["help"], ["--debug", "--help"]])
    def test_short_help_fits_a_screen_and_starts_with_common_commands(
        self, words: list[str], capsys: pytest.CaptureFixture[str]
    ) -> None:
        assert main(words) == 0
        lines = capsys.readouterr().out.splitlines()
        assert len(lines) < 24
        assert max(map(len, lines)) <= 80

        described = re.findall(r"^  (\w+)", "\n".join(lines), re.MULTILINE)
        assert described[:3] == ["init", "up", "check"]
        assert {"deploy", "alarms", "query", "status", "doctor", "repair"} <= set(described)
        assert {"mqtt", "log", "bridge", "worker", "controller"}.isdisjoint(" ".join(lines).split())
        assert "`edgewater help --all`" in lines[-1]

    @pytest.mark.parametrize("words", [["help", "--all"], ["--help", "--all"], ["--debug", "--help", "--all"]])
    def test_full_help_lists_every_command_in_one_group(
        self, words: list[str], capsys: pytest.CaptureFixture[str]
    ) -> None:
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

    def test_help_imports_neither_argparse_nor_logging(self) -> None:
        """This is what makes the help fast."""
        code = (
            "import sys; from edgewater.cli.main import main; main(['--help'])\n"
            "slow = {'argparse', 'logging', 'dataclasses', 'typing', 'importlib.metadata'} & set(sys.modules)\n"
            "assert not slow, slow"
        )
        subprocess.run(
            [sys.executable, "-S", "-c", code], check=True, timeout=DEADLINE_S, cwd=ROOT, stdout=subprocess.DEVNULL
        )

    def test_every_example_in_the_help_parses(self) -> None:
        shown = re.findall(r"^  edgewater (.*?)(?:  .*| [<>|] .*)?$", help_text(), re.MULTILINE)
        for name in COMMANDS:
            for parser in [command_parser(name), *command_parser(name).subcommands.values()]:
                shown += re.findall(r"^  edgewater (.*?)(?:  .*| [<>|] .*)?$", parser.epilog or "", re.MULTILINE)
        assert len(shown) > 15
        for line in shown:
            command, *rest = shlex.split(line)
            command_parser(command).parse_args(rest)

    def test_version_option_prints_the_version(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert main(["--version"]) == 0
        assert capsys.readouterr().out.startswith("edgewater ")

    def test_agent_command_imports_no_server_package(self) -> None:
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
