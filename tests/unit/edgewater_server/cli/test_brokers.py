"""The commands `edgewater mqtt` and `edgewater kafka`: their settings, and that their parsers load no large library."""

import argparse
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import EdgewaterError
from edgewater_server.cli.brokers import add_kafka_commands, add_mqtt_commands
from edgewater_server.cli.ca import add_ca_commands

WORK = (
    "edgewater_server.brokers.mqtt_broker.service.run", "edgewater_server.brokers.kafka.nodes.run",
    "edgewater_server.brokers.kafka.jars.fetch_jars",
    "edgewater_server.fleet.ca.service.run",
)  # fmt: skip
"""The functions that the commands below call."""


@pytest.mark.parametrize(
    ("add", "line", "work", "told"),
    [
        (add_mqtt_commands, ["run", "--port", "0", "--queue-bytes-max", "65536"], WORK[0], {"queue_bytes_max": 65536}),
        (add_kafka_commands, ["run", "--dir", "d", "--port", "0", "--nodes", "3"], WORK[1], {"nodes": 3}),
        (add_kafka_commands, ["fetch"], WORK[2], {}),
        (add_ca_commands, ["serve", "--dir", "d", "--port", "8444"], WORK[3], {"port": 8444}),
    ],
)
def test_each_command_calls_its_handler_with_its_settings(
    monkeypatch: pytest.MonkeyPatch, add: Callable[[argparse.ArgumentParser], None], line: list[str], work: str,
    told: dict[str, int],
) -> None:  # fmt: skip
    done: list[tuple[str, tuple[Any, ...]]] = []

    def noted(name: str) -> Callable[..., int]:
        return lambda *arguments: done.append((name, arguments)) or 0  # type: ignore[func-returns-value]

    for name in WORK:
        monkeypatch.setattr(name, noted(name))
    parser = argparse.ArgumentParser()
    add(parser)
    arguments = parser.parse_args(line)
    assert arguments.run(arguments) == 0
    ((name, given),) = done
    assert name == work
    for setting, value in told.items():
        assert value in [getattr(one, setting, None) for one in given]


def test_mqtt_config_prints_a_mosquitto_configuration(capsys: pytest.CaptureFixture[str]) -> None:
    parser = argparse.ArgumentParser()
    add_mqtt_commands(parser)
    arguments = parser.parse_args(["config", "--port", "1884"])
    assert arguments.run(arguments) == 0
    assert "listener 1884 127.0.0.1" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("mapping", "persistence"),
    [('preset = "number"', "true"), ('bootstrap_servers = "127.0.0.1:9"\nkafka = "t"\ndevice = "d"', "false")],
)
def test_mqtt_config_turns_persistence_on_only_for_mappings_of_mqtt(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], mapping: str, persistence: str
) -> None:
    file = tmp_path / "edgewater.toml"
    file.write_text(f'[[mappings]]\nname = "m"\n{mapping}\n')
    parser = argparse.ArgumentParser()
    add_mqtt_commands(parser)
    arguments = parser.parse_args(["config", "--config", str(file)])
    assert arguments.run(arguments) == 0
    output = capsys.readouterr()
    assert f"\npersistence {persistence}\n" in output.out
    assert ("--persistence-dir" in output.err) == (persistence == "true")


def test_mqtt_config_names_a_regular_empty_password_file_and_warns_if_it_cannot_create_one(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    """Mosquitto 2.0.20 does not start with /dev/null."""
    parser = argparse.ArgumentParser()
    add_mqtt_commands(parser)
    for folder, expected in ((tmp_path, tmp_path / "no-passwords"), (tmp_path / "missing", "/dev/null")):
        arguments = parser.parse_args(["config", "--acl-file", str(folder / "acl")])
        assert arguments.run(arguments) == 0
        assert f"\npassword_file {expected}\n" in capsys.readouterr().out
    assert (tmp_path / "no-passwords").read_bytes() == b""
    (warning,) = caplog.messages
    assert f"cannot create the empty file {tmp_path}/missing/no-passwords" in warning


@pytest.mark.parametrize("line", [["passwords"], ["acl", "--passwords", "edgewater-ca/passwords"]])
def test_export_without_the_right_password_file_names_the_one_of_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: list[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("edgewater-data/ca").mkdir(parents=True)
    Path("edgewater-data/ca/passwords").touch()
    parser = argparse.ArgumentParser()
    add_mqtt_commands(parser)
    arguments = parser.parse_args(line)
    with pytest.raises(EdgewaterError, match="give --passwords edgewater-data/ca/passwords"):
        arguments.run(arguments)


def test_importing_the_commands_does_not_load_asyncio() -> None:
    code = "import sys, edgewater_server.cli.brokers; print([m for m in ('asyncio',) if m in sys.modules])"
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert result.stdout.strip() == "[]"
