"""`edgewater up` gives its services the passwords that they need, but never in a command line."""

import io
import os
import re
from pathlib import Path

import msgspec
import pytest

from edgewater.errors import StopError
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import import_settings_class
from edgewater.status.decoding import parse_status
from edgewater_server.serving.supervisor import Service
from edgewater_server.stack.up import UpCommand, UpOptions
from tests.support.data.statuses import make_function_entry

URL = "mqtt://plant:Sesame4711@127.0.0.1:2"
OTHER_SERVICES = """
[[mappings]]
name = "house"
preset = "number"

[[alarms]]
name = "hot"
reading = "temperature"
above = 80
to = []
"""


def services_of_up(folder: Path, settings: str, monkeypatch: pytest.MonkeyPatch) -> dict[str, Service]:
    """Return the services that `up` would start with these settings, without starting any."""
    (folder / "plant.toml").write_text(f"{OTHER_SERVICES}\n{settings}")
    (folder / "boiler.py").write_text("from edgewater import every\nevery(1)\n")
    (folder / "means.sql").write_text("SELECT 1")
    files = (folder / "boiler.py", folder / "means.sql")
    options = UpOptions(directory=folder, files=files, config=folder / "plant.toml", mqtt_port=0, http_port=0)
    up = UpCommand(options, io.StringIO())
    supervisor = up._stack.supervisor
    monkeypatch.setattr(supervisor, "_spawn", lambda _service: None)
    monkeypatch.setattr(
        supervisor, "wait_ready", lambda name, *_, **__: parse_status(name, {"host": "127.0.0.1", "port": 1})
    )
    monkeypatch.setattr(
        supervisor,
        "status",
        lambda _name, status_type: msgspec.convert({"functions": [make_function_entry()]}, status_type),
    )
    with up._stack:
        up._start()
    return supervisor.services


@pytest.mark.parametrize(
    ("section", "name"),
    [("bridge", "mqtt"), ("gateway", "mqtt"), ("mapping", "mqtt"), ("agent", "mqtt")],
)
@pytest.mark.parametrize("source", ["file", "environment"])
def test_a_broker_password_reaches_its_service_and_no_command_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, section: str, name: str, source: str
) -> None:
    if source == "environment":
        monkeypatch.setenv(f"EDGEWATER_{section}__{name}".upper(), URL)
    services = services_of_up(tmp_path, f'[{section}]\n{name} = "{URL}"\n' if source == "file" else "", monkeypatch)

    assert [service.name for service in services.values() if "Sesame" in " ".join(service.command)] == []
    for user in ("bridge", "gateway") if section == "bridge" else (section,):
        service = next(service for service in services.values() if service.name.startswith(user))
        environment = {**os.environ, **service.environment}
        settings = load_settings(
            import_settings_class(user), user, file=tmp_path / "plant.toml", environment=environment
        )
        assert "--mqtt" not in service.command
        assert settings.mqtt == (f"mqtt://127.0.0.1:1,{URL}" if section == "bridge" else URL)


@pytest.mark.parametrize(
    ("settings", "counts"),
    [
        ("", ["1"]),
        ("[bridge]\npartitions = 2", []),
        ('[kafka_client]\nbootstrap_servers = "127.0.0.1:2"', []),
    ],
    ids=["embedded log", "set by the user", "Kafka"],
)
def test_only_an_embedded_log_without_the_setting_gets_one_partition(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, settings: str, counts: list[str]
) -> None:
    monkeypatch.setattr("edgewater_server.stack.stack.check_external_log", lambda _configuration: None)
    command = " ".join(services_of_up(tmp_path, settings, monkeypatch)["bridge"].command)
    assert re.findall(r"--partitions (\d+)", command) == counts


def test_a_lake_address_with_keys_is_rejected_before_any_service_gets_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(StopError, match="AWS_ACCESS_KEY_ID") as raised:
        services_of_up(tmp_path, '[worker]\nlake = "s3://me:Sesame4711@bucket/lake"\n', monkeypatch)
    assert "Sesame" not in str(raised.value)


def test_services_get_the_allocator_variables_that_the_user_has_not_set(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MALLOC_ARENA_MAX", "8")
    monkeypatch.delenv("ARROW_DEFAULT_MEMORY_POOL", raising=False)
    services = services_of_up(tmp_path, "", monkeypatch)
    for name in ("worker", "worker-means", "alarms", "console"):
        environment = {**os.environ, **services[name].environment}
        assert (environment["ARROW_DEFAULT_MEMORY_POOL"], environment["MALLOC_ARENA_MAX"]) == ("system", "8")
