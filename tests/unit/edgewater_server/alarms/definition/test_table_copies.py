"""The settings of receivers that hold a copy of one table: PostgreSQL, and Kafka with a format."""

import pytest

from edgewater.errors import SettingsError
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.receivers.destinations import DestinationBook
from tests.support.services.table_copies import load_row_receiver

POSTGRES = 'postgres = "env:DB"\ntable = "copy"'
FLAT = 'kafka = "rows"\nformat = "flat"'
AVRO = 'kafka = "rows"\nformat = "avro"\nschema_registry = "http://registry.example"'


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('postgres = "postgresql://anna:hunter2@db.example"\ntable = "copy"', "is in plain text"),
        ('postgres = "env:DB"', "postgres needs table"),
        ('postgres = "env:DB"\ntable = "a.b.c"', '"name" or "schema.name"'),
        ('postgres = "env:DB"\ntable = ""', '"name" or "schema.name"'),
        (f'postgres = "env:DB"\ntable = "{"ö" * 32}"', "has 64 bytes, and PostgreSQL allows 63"),
        (f"{POSTGRES}\nper_hour = 5", "per_hour cannot be used with postgres"),
        (f'{FLAT}\njson = {{ a = "b" }}', "json cannot be used with format"),
        ('kafka = "rows"\nformat = "csv"', "flat"),
        ('kafka = "rows"\nformat = "avro"', "Avro needs schema_registry"),
        (AVRO.replace("avro", "flat"), "schema_registry is for format"),
        (f'{AVRO}\nregistry_user = "anna"\nregistry_password = "hunter2"', "gets copied and displayed"),
        ('file = "rows"\nformat = "flat"', "format cannot be used with file"),
    ],
)
def test_invalid_receiver_is_explained_without_its_secret(tmp_path, text, reason):
    with pytest.raises(SettingsError, match=reason) as raised:
        load_row_receiver(tmp_path, text)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("text", [POSTGRES, FLAT])
def test_copy_takes_several_exports_of_one_table_but_no_other_table(tmp_path, text):
    export = '[[results]]\ntable = "{}"\nto = "me"\nwhere = "n = {}"\n'.format
    load_row_receiver(tmp_path, text, export("made", 1) + export("Made", 2))

    with pytest.raises(SettingsError, match="takes one table, but gets made and other"):
        load_row_receiver(tmp_path, text, export("made", 1) + export("other", 1))


@pytest.mark.parametrize("text", [POSTGRES, FLAT])
def test_copy_takes_no_alarms_by_name_or_by_pattern(tmp_path, text):
    rule = '[[alarms]]\nname = "silent"\nsilent = "10m"\nto = "{}"\n[to.more]\nfile = "log"'.format
    with pytest.raises(SettingsError, match="me accepts the rows of a table, not alarms"):
        load_row_receiver(tmp_path, text, rule("me"))

    load_row_receiver(tmp_path, text, rule("m*"))
    assert AlarmConfig(tmp_path / "edgewater.toml").alarms["silent"].to == ("more",)


@pytest.mark.parametrize("text", [POSTGRES, AVRO])
def test_stored_destination_has_all_settings(tmp_path, text):
    receiver = load_row_receiver(tmp_path, text)
    book = DestinationBook(tmp_path / "destinations.json")
    book.set_receivers({"me": receiver})

    assert DestinationBook(tmp_path / "destinations.json")[book.list_current("me")[0]] == receiver


def test_rows_of_a_removed_receiver_do_not_move_to_another_table_of_its_database(tmp_path):
    book = DestinationBook(tmp_path / "destinations.json")
    book.set_receivers({"me": load_row_receiver(tmp_path, POSTGRES)})
    (removed,) = book.list_current("me")

    book.set_receivers({"other": load_row_receiver(tmp_path, POSTGRES.replace("copy", "other"))})

    assert book.resolve(removed) == [removed]
