"""Test the parsing of controls and of `set` and `force`, and the warnings about them."""

from pathlib import Path

import pytest

from edgewater.errors import RejectError, SettingsError
from edgewater.settings.toml_file import TomlFile
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.operations.check.alarms import check_alarms
from edgewater_server.stack.absent_secrets import find_absent_secrets
from edgewater_server.stack.hosts.project_follower import compute_project_digests
from edgewater_server.stack.settings_file import read_settings
from edgewater_server.stack.watched_files import Program
from edgewater_server.stack_files.configuration import StackConfig
from lake.views.inheritance import inherit_values
from stream_jobs.cluster.digests import ALARMS, SETTINGS, compute_digest

PLANT = """\
[controls.pump]
device = "well"
call = "relay"
on = { closed = true }
off = { closed = false }
default = "off"

[controls.heating]
device = "radiator-*"
mqtt = "zigbee2mqtt/{device}/set"
send = { setpoint = "{value}", modes = ["heat", "{value}"] }
range = [5, 25]
confirm = "setpoint"
default = 18

[[alarms]]
name = "low"
device = "tank"
reading = "level"
below = 2
ends_above = 3
set = { pump = "on" }
"""
SEND = 'send = { setpoint = "{value}", modes = ["heat", "{value}"] }'
SET = 'set = { pump = "on" }'


def write(folder: Path, text: str) -> Path:
    file = folder / "edgewater.toml"
    file.write_text(text)
    return file


def load(folder: Path, text: str = PLANT) -> AlarmConfig:
    return AlarmConfig(write(folder, text))


def test_controls_build_their_payloads_and_rules_need_no_receiver(tmp_path: Path) -> None:
    config = load(tmp_path)
    pump, heating = config.controls.values()
    assert (pump.build_payload("on"), pump.build_payload("off")) == (b'{"closed": true}', b'{"closed": false}')
    assert heating.build_payload(21.0) == b'{"setpoint": 21, "modes": ["heat", 21]}'
    assert heating.build_topic("radiator-1/#") == "zigbee2mqtt/radiator-1--/set"
    assert (pump.default, heating.default, pump.hand_for_s, pump.expires_s, pump.users) == ("off", 18, 7200, 600, ())
    rule = config.alarms["low"]
    assert (rule.to, rule.sets, rule.forces, rule.moves_machines) == ((), (("pump", "on"),), (), True)

    assert load(tmp_path, PLANT.replace(SEND, 'send = "{value}"')).controls["heating"].build_payload(7.5) == b"7.5"
    plug = '[controls.plug]\ndevice = "a"\nmqtt = "cmnd/a/POWER"\non = "ON"\noff = false\nrepeat = "1m"\n'
    assert [*map(load(tmp_path, plug).controls["plug"].build_payload, ("on", "off"))] == [b"ON", b"false"]


def test_set_for_is_a_duration_without_a_default(tmp_path: Path) -> None:
    config = load(tmp_path, PLANT.replace('default = "off"', 'default = "off"\nset_for = "90s"'))
    assert [control.set_for_s for control in config.controls.values()] == [90, 0]


@pytest.mark.parametrize(
    "value", [True, "ON", "true", "nan", float("nan"), "1e999", 10**400, 4.9, "26", "1_0", [], None]
)
def test_value_must_be_on_off_or_a_number_in_range(tmp_path: Path, value: object) -> None:
    pump, heating = load(tmp_path).controls.values()
    assert (heating.parse_value("25"), heating.parse_value(5), pump.parse_value("off")) == (25, 5, "off")
    for control, invalid in ((pump, value), (heating, value), (pump, 1), (heating, "off")):
        with pytest.raises(RejectError, match=control.name):
            control.parse_value(invalid)


@pytest.mark.parametrize(
    ("old", "new", "line", "remedy"),
    [
        ("[controls.pump]", "[controls]", 2, "write [controls.pump]"),
        ("[controls.pump]", '[controls."a pump"]', 1, "use 1 to 64 letters"),
        ('device = "well"', "", 1, 'write device = "NAME"'),
        ('device = "well"', 'device = "gw~well"', 2, "use gw"),
        ('call = "relay"', "", 1, "either call"),
        ('default = "off"', 'user = "anna"', 6, "did you mean users?"),
        ('default = "off"', "default = false", 6, 'use "on" or "off"'),
        ('default = "off"', 'hand_for = "1h"', 6, "add default"),
        ('default = "off"', 'set_for = "1h"', 6, "add default = ..., or remove set_for"),
        ('default = "off"', 'default = "off"\nset_for = 60', 7, "has no unit"),
        ('default = "off"', 'default = "off"\nset_for = "0s"', 7, "1s"),
        ('default = "off"', "", 22, "add default = ... to [controls.pump]"),
        ("on = { closed = true }", 'on = "ON"', 4, "write a table"),
        ("on = { closed = true }", 'on = { closed = "{value}" }', 4, "write the value itself"),
        ("on = { closed = true }", "on = { closed = nan }", 4, "as a text"),
        ("closed = true", "closed = false", 5, "not a toggle"),
        ("range = [5, 25]", "", 8, "or send and range"),
        ("[5, 25]", "[25, 5]", 12, "as in [5, 25]"),
        ("[5, 25]", "[false, 25]", 12, "as in [5, 25]"),
        ("[5, 25]", "[5, inf]", 12, "as in [5, 25]"),
        (SEND, 'send = "set {value}"', 11, "as a whole value"),
        (SEND, 'send = { a = "{value}", "{value}" = 1 }', 11, "as a whole value"),
        (SEND, 'send = { a = "{value}", b = "{alarm}" }', 11, "no field {alarm}"),
        ("{device}/set", "{device}/{value}", 10, "its only field is {device}"),
        ("{device}/set", "{device}/#", 10, "cannot contain + or #"),
        ("{device}/set", "{device}\\nuser x", 10, "write a topic"),
        ("{device}/set", "all/set", 10, "put {device} in it"),
        ("zigbee2mqtt/", "edgewater/call/", 10, "reserved"),
        ('confirm = "setpoint"', "", 10, 'repeat = "1m"'),
        ("default = 18", "repeat = 60", 14, "no unit"),
        ("default = 18", 'password = "env:X"', 14, "needs server"),
        ("default = 18", 'server = "mqtt://h"\nuser = "u"\npassword = "x"', 16, "in plain text"),
        (SET, 'set = { pmup = "on" }', 22, "did you mean pump?"),
        (SET, 'force = "pump"', 22, 'write force = { pump = "on" }'),
        (SET, "set = { pump = true }", 22, 'use "on" or "off"'),
        (SET, SET + '\nforce = { pump = "off" }', 23, "remove one"),
        (SET, "set = { heating = 20 }", 22, "only on its own device"),
        (PLANT[PLANT.index('device = "tank"') :], 'silent = "1m"\nforce = { heating = 5 }', 19, 'together = "none"'),
        (SET, "", 16, "has no receiver"),
        ('device = "tank"', "", 22, "with device, site or label"),
    ],
)
def test_error_names_its_line_and_remedy(tmp_path: Path, old: str, new: str, line: int, remedy: str) -> None:
    with pytest.raises(SettingsError) as error:
        load(tmp_path, PLANT.replace(old, new))
    assert f"edgewater.toml:{line}: " in str(error.value)
    assert remedy in str(error.value)


def test_control_with_a_pattern_acts_only_on_the_alarms_own_device(tmp_path: Path) -> None:
    config = load(tmp_path, PLANT.replace('device = "tank"', "").replace(SET, "set = { heating = 20 }"))
    heating, rule = config.controls["heating"], config.alarms["low"]
    assert [heating.find_target(rule, device, {}) for device in ("radiator-1", "tank", "")] == [
        "radiator-1",
        None,
        None,
    ]


@pytest.mark.parametrize(("keys", "target"), [("", None), ("inherit = true", "well")])
def test_child_with_its_gateways_site_stays_watched_but_acts_only_on_request(
    tmp_path: Path, keys: str, target: str | None
) -> None:
    config = load(tmp_path, PLANT.replace('device = "tank"', f'site = "north"\n{keys}'))
    pump, rule = config.controls["pump"], config.alarms["low"]
    inherited = inherit_values({}, {"site": "north"}, {})
    assert rule.watches("gw~tank", inherited)
    assert pump.find_target(rule, "gw~tank", inherited) == target
    assert pump.find_target(rule, "gw~tank", {"site": "north"}) == "well"


CALL = '[to.old]\ncall = "relay"\nstart = {}\ndevice = '
LAMP = '[to.old]\nserver = "mqtt://h"\ntext = "1"\nover = "0"\nmqtt = '
OPERATOR = '\n[[alarms]]\nname = "problems"\nproblems = true\nto = "log"\n[to.log]\nfile = "alarms.jsonl"\n'


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (PLANT, ""),
        (PLANT.replace("ends_above = 3", ""), ":22: alarm rule low changes pump each time"),
        (PLANT.replace("ends_above = 3", 'ends_after = "1m"'), ""),
        (PLANT.replace("ends_above = 3", "").replace(SET, 'force = { pump = "off" }'), ""),
        (PLANT + CALL + '"well"', ":23: receiver old has the function of control pump"),
        (PLANT + CALL + '"other"', ""),
        (PLANT + LAMP + '"zigbee2mqtt/radiator-1/set"', ":23: receiver old has the topic of control heating"),
        (PLANT + LAMP + '"zigbee2mqtt/{device}/set"', ":23: receiver old has the topic of control heating"),
        (PLANT + LAMP + '"zigbee2mqtt/lamp/set"', ""),
        (PLANT + '[[calls]]\nfunction = "relay"\ncallers = "scada"', ":3: [[calls]] does not let @local call relay"),
        (PLANT + '[[calls]]\nfunction = "relay"\ndevices = "tank"', ":3: [[calls]] does not let @local call relay"),
        (PLANT + '[[calls]]\nfunction = "relay"\ndevices = "w*"', ""),
    ],
    ids=range(12),
)
def test_check_lists_controls_and_warns_of_likely_mistakes(tmp_path: Path, text: str, warning: str) -> None:
    findings = check_alarms(write(tmp_path, text + OPERATOR), tmp_path, None, ())
    assert (findings.errors, findings.loaded["controls"]) == ([], ["pump", "heating"])
    assert [warning in found for found in findings.warnings] == ([True] if warning else [])


def test_controls_alone_start_the_service_and_only_their_logins_are_secrets(tmp_path: Path) -> None:
    file = write(tmp_path, '[controls.a]\non = "file:song.mp3"\npassword = "env:NO_SUCH_PASSWORD"\n')
    assert StackConfig(file).has_alarms
    assert [location for location, _ in find_absent_secrets(TomlFile.read(file))] == [f"{file}:3"]


def test_controls_count_in_a_clusters_digest_without_their_passwords(tmp_path: Path) -> None:
    def digest(text: str) -> str:
        file = write(tmp_path, '[[alarms]]\nname = "a"\n' + text)
        return compute_project_digests(file, {Program("settings", file): read_settings(file)}).parts[ALARMS][SETTINGS]

    control = '[controls.a]\nserver = "mqtt://user:{}@host"\n'
    assert digest("") == digest("[controls]") == compute_digest({"alarms": [{"name": "a"}]})
    assert digest("") != digest(control.format("one")) == digest(control.format("two"))
