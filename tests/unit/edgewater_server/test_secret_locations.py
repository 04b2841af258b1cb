"""A `file:` secret is sought in the current folder, and then beside the settings file, whoever reads it."""

import os

import pytest

from edgewater.errors import StopError
from edgewater.settings.secret_references import resolve_secret
from edgewater.settings.toml_file import TomlFile
from edgewater.system.shared_files import last_good_files
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.receivers import chat, kafka, mqtt, smtp_client, webhook
from edgewater_server.alarms.receivers.destinations import DestinationBook
from edgewater_server.stack.absent_secrets import find_absent_secrets
from stream_jobs.ingest.mappings.definition.config import load_mappings
from stream_jobs.ingest.mappings.http_source.access import HttpAccess
from stream_jobs.ingest.mappings.settings import MappingSettings

SETTINGS = """
[[mappings]]
name = "hook"
device = "a"
http_token = "file:secret"
[mail]
server = "file:secret"
from = "plant@example.org"
[to.mail]
mail = "shift@example.org"
[to.chat]
chat = "file:secret"
[to.http]
http = "file:secret"
[to.mqtt]
mqtt = "alarms"
server = "file:secret"
[to.kafka]
kafka = "alarms"
server = "file:secret"
[home_assistant]
server = "file:secret"
[controls.pump]
device = "pump"
mqtt = "cmnd/pump/POWER"
on = "ON"
off = "OFF"
confirm = "POWER"
server = "file:secret"
"""
BESIDE = "the-secret-beside-the-settings"


@pytest.fixture
def app(tmp_path, monkeypatch):
    """The project's folder. The current one is another, as in the image."""
    (tmp_path / "data").mkdir()
    monkeypatch.chdir(tmp_path / "data")
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "edgewater.toml").write_text(SETTINGS)
    (tmp_path / "app" / "secret").write_text(BESIDE)
    return tmp_path / "app"


def test_file_of_the_current_folder_comes_first(app, tmp_path):
    assert resolve_secret("file:secret", str(app)) == BESIDE

    (tmp_path / "data" / "secret").write_text("current")
    assert resolve_secret("file:secret", str(app)) == "current"


def test_unreadable_file_of_the_current_folder_is_not_passed_over(app, tmp_path):
    (tmp_path / "data" / "secret").mkdir()

    with pytest.raises(StopError, match=r"^secret cannot be read: Is a directory"):
        resolve_secret("file:secret", str(app))


def test_error_names_each_place_once(app, tmp_path):
    with pytest.raises(StopError, match=f"current folder {tmp_path}/data, and {app}/absent cannot be read: No such"):
        resolve_secret("file:absent", str(app))
    with pytest.raises(StopError, match=r"^absent cannot be read: No such"):
        resolve_secret("file:absent", str(tmp_path / "data"))
    with pytest.raises(StopError, match=f"^{app}/absent cannot be read: No such"):
        resolve_secret(f"file:{app}/absent", str(app))


def test_every_receiver_and_control_reads_the_file_beside_the_settings(app):
    (app / "secret").write_text(BESIDE, "utf-16")  # This ends each attempt before it connects.
    config = AlarmConfig(app / "edgewater.toml")
    receivers = config.receivers
    brokers = [receiver for receiver in receivers.values() if receiver.kind == "mqtt"]
    attempts = [
        lambda: next(chat.send(receivers["chat"], [])),
        lambda: next(webhook.send(receivers["http"], [])),
        lambda: kafka.connect(receivers["kafka"]),
        smtp_client.connect(receivers["mail"]).__enter__,
        *(mqtt.connect(broker).__enter__ for broker in (*brokers, config.controls["pump"].broker)),
    ]

    assert len(attempts) == 7
    for attempt in attempts:
        with pytest.raises(StopError, match=f"^{app}/secret is not UTF-8"):
            attempt()


def test_stored_destination_keeps_its_reference_and_its_folder(app):
    book = DestinationBook(app / "destinations.json")
    book.set_receivers(AlarmConfig(app / "edgewater.toml").receivers)
    (destination,) = book.list_current("http")

    stored = DestinationBook(app / "destinations.json")[destination]

    assert destination.label == "file:secret"
    assert resolve_secret(stored.places[0], stored.folder) == BESIDE


def test_token_is_read_and_reloaded_beside_the_settings_and_not_beside_their_copy(app, tmp_path, monkeypatch):
    copies = tmp_path / "last-good" / "mapping"
    copies.mkdir(parents=True)
    (app / "edgewater.toml").rename(last_good_files.copy_path(copies, app / "edgewater.toml"))
    (copies / "secret").write_text("the-secret-beside-the-copy")
    monkeypatch.setenv(last_good_files.VARIABLE, str(copies))

    (mapping,) = load_mappings(app / "edgewater.toml")
    access = HttpAccess(MappingSettings(), [mapping])
    assert access.get_tokens(mapping) == [BESIDE]

    (app / "secret").write_text("the-renewed-secret")
    access.reload_tokens()
    assert access.get_tokens(mapping) == ["the-renewed-secret"]


def test_check_finds_the_file_beside_the_settings_and_does_not_open_a_pipe_there(app):
    document = TomlFile.read(app / "edgewater.toml")
    assert list(find_absent_secrets(document)) == []

    (app / "secret").unlink()
    assert len(list(find_absent_secrets(document))) == SETTINGS.count("file:secret")

    os.mkfifo(app / "secret")
    assert list(find_absent_secrets(document)) == []
