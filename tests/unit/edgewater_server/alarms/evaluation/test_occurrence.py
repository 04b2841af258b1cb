"""The numbers and names in the texts of alarms."""

from datetime import UTC, datetime

import pytest

from edgewater.protocol.names import label_device, sanitize_device_name
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.evaluation.occurrence import Occurrence
from edgewater_server.alarms.tracking.redaction import redact_alarm

KITCHEN = "xn--m0a4erai5c"
QUERY = 'sql = "SELECT 1 AS device"\ntext = "{value} against {bound}"'


def format_texts(folder, condition, value, bound=None, *, device="d", reading="x", details=None):
    path = folder / "edgewater.toml"
    keys = condition if condition == QUERY else f'reading = "x"\n{condition}'
    path.write_text(f'[[alarms]]\nname = "r"\n{keys}\nto = "log"\n[to.log]\nfile = "log.jsonl"\n')
    rule = AlarmConfig(path).alarms["r"]
    return Occurrence(rule, device, reading, datetime.now(UTC), None, value, bound).format_texts(details or {}, UTC)


@pytest.mark.parametrize(
    ("condition", "value", "bound", "text"),
    [
        ("above = 80", 96.123456789, 80, "d: x 96.1235, above 80"),
        ("above = 2500000", 2500003, 2500000, "d: x 2500003, above 2500000"),
        ("above = 2500000", 2500000.25, 2500000, "d: x 2500000.2, above 2500000"),
        ("below = 50", 49.99999912, 50, "d: x 49.999999, below 50"),
        ("above = 0.12345678", 5, 0.12345678, "d: x 5, above 0.12345678"),
        ("not_equals = 0", 16777217, None, "d: x is 16777217"),
        ("not_equals = 7", 7.0000001, None, "d: x is 7.0000001"),
        ("equals = 1.2345678", 1.2345678, None, "d: x is 1.2345678"),
        ('rises = 1500001\nwithin = "5m"', 3000003, None, "d: x rises by more than 1500001 within 5m, to 3000003"),
        (QUERY, 2 / 3, 1 / 3, "0.666667 against 0.333333"),
        (QUERY, 20.0000012, 20.0000004, "20.000001 against 20"),
    ],
)
def test_text_shows_why_the_alarm_was_raised(tmp_path, condition, value, bound, text) -> None:
    assert format_texts(tmp_path, condition, value, bound)[0] == text


def test_text_keeps_a_latitude(tmp_path) -> None:
    assert format_texts(tmp_path, "above = 48", 48.137154, 48, reading="lat")[0] == "d: lat 48.137154, above 48"


@pytest.mark.parametrize(("details", "name"), [({}, f"Кухня ({KITCHEN})"), ({"name": "Kitchen"}, "Kitchen")])
def test_texts_name_a_device_in_punycode_unless_the_registry_does(tmp_path, details, name) -> None:
    texts = format_texts(tmp_path, "above = 30", 35, 30, device=KITCHEN, details=details)
    assert texts == (f"{name}: x 35, above 30", f"{name}: x above 30")


def test_placeholder_device_stays_the_id(tmp_path) -> None:
    assert format_texts(tmp_path, 'above = 30\ntext = "{device}"', 35, 30, device=KITCHEN)[0] == KITCHEN


def test_customers_text_names_a_device_in_punycode() -> None:
    alarm = redact_alarm({"kind": "query", "rule": "r", "device": KITCHEN, "site": "", "reading": ""})
    assert (alarm["text"], alarm["device"]) == (f"Кухня ({KITCHEN}): r", KITCHEN)


@pytest.mark.parametrize("name", ["Кухня", "Склад-2", "温度計", "מטבח", "pump_Ω"])
def test_label_has_the_name_from_which_the_id_was_made(name) -> None:
    device = sanitize_device_name(name)
    assert label_device(device) == f"{name} ({device})"
    assert label_device(f"gw1~{device}") == f"gw1~{name} (gw1~{device})"


@pytest.mark.parametrize(
    "device",
    [
        "pump-1",
        "xn--",
        "xn--pump-1-",  # It decodes to pump-1.
        "xn--M0A4ERAI5C",  # It decodes to the name of another id.
        "xn--99999999",
        "xn--a_b",
        sanitize_device_name("Кухня\u202e"),
        *(sanitize_device_name("Кухня" * count) for count in range(24, 27)),  # They are cut.
    ],
)
def test_label_is_the_id_if_its_name_would_mislead(device) -> None:
    assert label_device(device) == device
