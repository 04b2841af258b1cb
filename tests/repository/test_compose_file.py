"""Check deploy/compose without running it. tests/e2e/containers/test_compose.py runs it."""

import re
import shlex
import subprocess
from collections import defaultdict

import yaml

from edgewater.cli.dispatch import command_parser
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import SECTIONS, import_settings_class
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.brokers.kafka.jars import KAFKA_VERSION
from tests.support.processes import ROOT
from tests.support.wait import DEADLINE_S

FOLDER = ROOT / "deploy" / "compose"
DOCUMENT = yaml.safe_load((FOLDER / "compose.yaml").read_text())
SERVICES = DOCUMENT["services"]
MINIO = yaml.safe_load((FOLDER / "compose.minio.yaml").read_text())["services"]["s3"]
VARIABLE = re.compile(r"\$\{\w+:-([^}]*)\}")


def test_only_the_console_and_tls_ports_are_published() -> None:
    published = {
        name: [port.rpartition(":")[2] for port in service["ports"]]
        for name, service in SERVICES.items()
        if "ports" in service
    }
    assert published == {
        "console": ["8088"],
        "mqtt": ["8883"],
        "ca": ["8443"],
        "controller": ["8444"],
        "gateway": ["8090"],
        "mapping": ["8086"],
    }


def test_devices_and_other_machines_have_no_route_to_kafka_and_the_store() -> None:
    assert DOCUMENT["networks"]["services"] == {"internal": True}
    assert SERVICES["kafka"]["networks"] == SERVICES["s3"]["networks"] == ["services"]
    assert [service["networks"] for name, service in SERVICES.items() if name.startswith("boiler")] == [["devices"]] * 3


def test_each_volume_has_one_writer_and_only_those_of_the_ca_have_readers() -> None:
    writers, read = defaultdict(list), set()
    for name, service in (SERVICES | {"minio": MINIO}).items():
        for source, _, *options in (volume.split(":") for volume in service.get("volumes", ())):
            if source.startswith("."):
                assert options == ["ro,z"]
                assert (FOLDER / source).is_dir()
            elif options == ["ro"]:
                read.add(source)
            else:
                writers[source].append(name)
    assert {volume: len(names) for volume, names in writers.items()} == dict.fromkeys(DOCUMENT["volumes"], 1)
    # Each of the two object stores checks that the other does not have the lake.
    assert {writers[volume][0] for volume in read - {"s3", "seaweedfs"}} == {"ca"}
    assert "ca" not in read


def test_mosquitto_saves_its_messages_in_a_volume() -> None:
    folder = re.search(r"--persistence-dir (\S+)", (FOLDER / "start" / "ca.sh").read_text())[1]
    assert f"mqtt:{folder}" in SERVICES["mqtt"]["volumes"]


def test_public_images_are_pinned_and_every_service_has_a_health_check() -> None:
    images = {name: VARIABLE.fullmatch(service["image"])[1] for name, service in SERVICES.items()}
    assert images.pop("s3") == "docker.io/chrislusf/seaweedfs:4.18", "the version that .ci/install pins"
    for image in (*images.values(), VARIABLE.fullmatch(MINIO["image"])[1]):
        assert re.fullmatch(r"localhost/edgewater(-agent)?|\w+\.io/[\w/-]+:(\d+\.\d+\.\d+|RELEASE\.\S+)", image)
    assert images["kafka"].endswith(f":{KAFKA_VERSION}")
    assert [name for name, service in SERVICES.items() if "test" not in service["healthcheck"]] == []


def test_commands_variables_and_settings_are_valid(monkeypatch) -> None:
    for service in SERVICES.values():
        if "entrypoint" not in service:
            command, *arguments = shlex.split(service["command"])
            command_parser(command).parse_args(arguments)
        for name, value in service.get("environment", {}).items():
            if match := re.fullmatch(r"EDGEWATER_(\w+)__\w+", name):
                assert match[1].lower() in SECTIONS
                monkeypatch.setenv(name, VARIABLE.sub(r"\1", value))
    for section in SECTIONS:
        load_settings(import_settings_class(section), section, file=FOLDER / "config" / "edgewater.toml")
    assert AlarmConfig(FOLDER / "config" / "edgewater.toml").alarms


def test_start_scripts_are_used_and_have_valid_syntax() -> None:
    entry_points = (service.get("entrypoint", [""])[-1] for service in (*SERVICES.values(), MINIO))
    scripts = {FOLDER / "start" / path.rpartition("/")[2] for path in entry_points if path.endswith(".sh")}
    assert scripts == set(FOLDER.glob("start/*.sh"))
    for script in scripts:
        subprocess.run(["sh", "-n", script], check=True, timeout=DEADLINE_S)
