"""The argument parser's error messages and help formatting."""

import argparse
import math

import pytest

from edgewater.cli.parser import Parser, make_duration_type, parse_timeout


def parser() -> Parser:
    """A command with two subcommands."""
    top = Parser(prog="edgewater pump")
    subcommands = top.add_subparsers(metavar="SUBCOMMAND", required=True)
    start = subcommands.add_parser("start", help="begin", epilog="examples:\n  edgewater pump start   the\n     pump\n")
    start.add_argument("--device", required=True)
    start.add_argument("--speed", type=float)
    start.add_argument("--count", type=int)
    start.add_argument("--mode", choices=("slow", "fast"))
    start.add_argument("--dry", action="store_true")
    start.add_argument("file", metavar="FILE.py")
    subcommands.add_parser("stop")
    return top


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("", "edgewater pump: a subcommand is missing; use one of start, stop; `edgewater pump --help` shows more"),
        (
            "strat",
            "edgewater pump: there is no subcommand 'strat'; did you mean start? `edgewater pump --help` shows more",
        ),
        (
            "xyz",
            "edgewater pump: there is no subcommand 'xyz'; use one of start, stop; `edgewater pump --help` shows more",
        ),
        ("--devcie start", "edgewater pump: there is no option --devcie; `edgewater pump --help` shows more"),
        ("start --devcie x f", "there is no option --devcie; did you mean --device? `edgewater pump start --help`"),
        ("start --devcie=mqtt://a:secret@b", "there is no option --devcie; did you mean --device?"),
        ("start --dev x f", "there is no option --dev; did you mean --device?"),
        ("start -x --device x f", "there is no option -x; `edgewater pump start --help` shows more"),
        ("start --zzzzzzzz", "there is no option --zzzzzzzz; `edgewater pump start --help` shows more"),
        ("start --device", "option --device needs a value;"),
        ("start --device --dry f", "option --device needs a value;"),
        ("start --device x", "edgewater pump start: FILE.py is missing; `edgewater pump start --help` shows more"),
        ("start", "edgewater pump start: --device, FILE.py is missing;"),
        ("start --device x f g", "'g' is one argument too many; it takes FILE.py;"),
        ("start --device x f mqtt://a:secret@b", "'mqtt://***@b' is one argument too many"),
        ("start --device x --speed fast f", "option --speed is 'fast'; use a number;"),
        ("start --device x --count 1.5 f", "option --count is '1.5'; use a whole number;"),
        ("start --device x --mode fst f", "option --mode is 'fst'; did you mean fast?"),
        ("start --device x --mode 9 f", "option --mode is '9'; use one of slow, fast;"),
        ("start --device x --dry=1 f", "option --dry takes no value, but has '1';"),
    ],
)
def test_invalid_command_line_prints_one_line_and_exits_with_2(
    line: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        parser().parse_args(line.split())
    assert ended.value.code == 2
    err = capsys.readouterr().err
    assert message in err
    assert err.count("\n") == 1
    assert "secret" not in err


def test_valid_command_line_parses_as_with_argparse() -> None:
    found = parser().parse_args(["start", "--device", "x", "--speed=1.5", "--debug", "--", "--odd"])
    assert (found.device, found.speed, found.file, found.debug) == ("x", 1.5, "--odd", True)
    assert not hasattr(parser().parse_args(["stop"]), "debug")


def test_argument_with_leading_dashes_and_a_space_is_not_an_option() -> None:
    """SQL may start with a comment."""
    found = parser().parse_args(["start", "--device", "x", "-- how many\nSELECT 1"])
    assert found.file == "-- how many\nSELECT 1"


def test_help_keeps_epilog_layout_and_shortens_long_usage(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        parser().parse_args(["start", "--help"])
    assert ended.value.code == 0
    out = capsys.readouterr().out
    assert "examples:\n  edgewater pump start   the\n     pump\n" in out
    assert out.startswith("usage: edgewater pump start --device DEVICE [options] FILE.py\n")


def test_only_a_duration_without_a_maximum_may_be_infinite():
    assert parse_timeout("inf") == math.inf
    with pytest.raises(argparse.ArgumentTypeError, match="from 5s to 1h"):
        make_duration_type("5s", "1h")("inf")
