"""The command line and the settings of the embedded log."""

import argparse
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.errors import SettingsError
from edgewater_server.brokers.log_server.server import get_advertised_host
from edgewater_server.brokers.log_server.settings import LogSettings, check_settings
from edgewater_server.cli.log_server import add_log_commands


def parse(*words: str | Path) -> argparse.Namespace:
    """Parse the arguments of `edgewater log ...`."""
    parser = argparse.ArgumentParser()
    add_log_commands(parser)
    return parser.parse_args([str(word) for word in words])


def test_log_run_has_an_optional_flag_for_each_setting() -> None:
    arguments = parse("run", "--dir", "d", "--port", "0", "--bytes-max", "5")
    assert (arguments.dir, arguments.port, arguments.bytes_max) == ("d", "0", "5")
    assert callable(arguments.run)


@pytest.mark.parametrize(
    ("option", "value", "text"),
    [
        ("--port", "70000", "most allowed is 65535"),
        ("--segment-bytes", "x", "whole number"),
        ("--host", "0.0.0.0", "advertised-host"),
        ("--request-bytes-max", "70000", "exceed request_bytes_max of 70000"),
        ("--config", "/nowhere", "does not exist"),
    ],
)
def test_invalid_setting_exits_with_a_message_before_anything_is_opened(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], option: str, value: str, text: str
) -> None:
    assert main(["log", "run", "--dir", str(tmp_path / "log"), option, value]) == 1
    assert text in capsys.readouterr().err
    assert not (tmp_path / "log").exists()


def test_directory_below_a_file_gives_an_error_message(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").write_text("")
    assert main(["log", "run", "--dir", str(tmp_path / "file" / "log")]) == 1
    assert "check the path" in capsys.readouterr().err


def test_advertised_host_defaults_to_the_listen_address_unless_that_is_a_wildcard() -> None:
    assert get_advertised_host(LogSettings()) == "127.0.0.1"
    assert get_advertised_host(LogSettings(host="0.0.0.0", advertised_host="log.lan")) == "log.lan"
    with pytest.raises(SettingsError):
        get_advertised_host(LogSettings(host=""))


def test_minimum_session_timeout_above_the_maximum_is_rejected() -> None:
    check_settings(LogSettings())
    with pytest.raises(SettingsError, match="lower it"):
        check_settings(LogSettings(session_timeout_min_ms=2000, session_timeout_max_ms=1000))
