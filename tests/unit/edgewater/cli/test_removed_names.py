"""A name from before 0.9 is refused, and never ignored or taken for another. Only a device's `mqtt_urls` is read."""

import pytest

from edgewater.cli.dispatch import command_parser
from edgewater.errors import SettingsError
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import import_settings_class

SETTINGS = {
    "agent": ["broker_return_s"],
    "bridge": ["mqtt_url"],
    "ca": ["wrong_tokens_max"],
    "log": ["upkeep_interval_ms"],
    "mapping": ["mqtt_url"],
    "mosquitto": ["queued_messages_max", "queued_bytes_max"],
    "worker": [
        "held_s",
        "log_kept_s",
        "step_bytes_max",
        "upkeep",
        "upkeep_bytes_per_s",
        "upkeep_bytes_per_second",
        "upkeep_share",
    ],
}
FILE_KEYS = [(section, name) for section, names in SETTINGS.items() for name in names]


@pytest.fixture
def load(tmp_path):
    def load_section(section, text="", environment=None):
        file = tmp_path / "edgewater.toml"
        file.write_text(f"[{section}]\n{text}\n")
        return load_settings(import_settings_class(section), section, file=file, environment=environment or {})

    return load_section


@pytest.fixture
def read_refusal(capsys):
    def parse(line):
        command, *words = line.split()
        with pytest.raises(SystemExit, match="2"):
            command_parser(command).parse_args(words)
        return capsys.readouterr().err

    return parse


@pytest.mark.parametrize(("section", "name"), FILE_KEYS)
def test_removed_setting_is_refused_with_its_file_and_line(load, section, name):
    with pytest.raises(SettingsError, match=rf"edgewater\.toml:2 \[{section}\]: there is no setting '{name}'"):
        load(section, f"{name} = 1")


@pytest.mark.parametrize(("section", "name"), [*FILE_KEYS, ("agent", "mqtt_urls")])
def test_removed_setting_is_refused_as_a_variable(load, section, name):
    variable = f"EDGEWATER_{section}__{name}".upper()
    with pytest.raises(SettingsError, match=f"{variable}: there is no setting '{name}'"):
        load(section, environment={variable: "1"})


@pytest.mark.parametrize(
    "line",
    [
        *(f"worker run --{name.replace('_', '-')}" for name in SETTINGS["worker"]),
        "agent run --mqtt-urls",
        "agent run --broker-return-s",
        "agent install --spool",
        "agent upgrade --no-way-back",
        "bridge run --mqtt-url",
        "lake doctor --mend",
        "log run --upkeep-interval-ms",
        "mapping run --mqtt-url",
    ],
)
def test_removed_option_is_refused(read_refusal, line):
    assert f"there is no option {line.split()[-1]};" in read_refusal(f"{line} 1")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("alarms confirm 17", "there is no subcommand 'confirm'"),
        ("lake upkeep --once", "there is no subcommand 'upkeep'"),
        ("console password anna --role look", "use one of viewer, editor"),
        ("console password anna --role change", "use one of viewer, editor"),
    ],
)
def test_removed_subcommand_or_role_is_refused(read_refusal, line, message):
    assert message in read_refusal(line)


def test_device_that_the_first_release_installed_keeps_its_broker(load):
    assert load("agent", 'mqtt_urls = "mqtt://plant:1883"').mqtt == "mqtt://plant:1883"


def test_mqtt_urls_beside_mqtt_is_refused(load):
    with pytest.raises(SettingsError, match=r"toml:3 \[agent\]: there is no setting 'mqtt_urls'"):
        load("agent", 'mqtt = "mqtt://a"\nmqtt_urls = "mqtt://b"')
