"""Test the refusal of a mapping that reads both a host's own broker and another."""

from pathlib import Path

import msgspec
import pytest

from edgewater.errors import SettingsError
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.operations.check.project import check_project
from edgewater_server.stack.up_options import UpOptions
from edgewater_server.stack_files.cluster_mappings import check_cluster_mappings
from stream_jobs.cluster.hosts import HOSTS_FILE, Host


@pytest.fixture
def settings_file(tmp_path: Path) -> Path:
    path = tmp_path / "edgewater.toml"
    brokers = '[mapping]\nmqtt = "mqtt://localhost:1999,mqtt://broker.invalid"\n'
    path.write_text(brokers + '[[mappings]]\nname = "both"\npreset = "number"\n')
    return path


def record_broker(directory: Path) -> None:
    StatusFile(directory / "run", "up").write(UpStatus(mqtt_url="mqtt://127.0.0.1:1999"))


def test_the_own_broker_is_the_one_that_the_stack_last_had(settings_file: Path, tmp_path: Path) -> None:
    check_cluster_mappings(settings_file, tmp_path / "data")
    record_broker(tmp_path / "data")
    with pytest.raises(SettingsError, match=r"edgewater\.toml:3: mapping both reads both .* broker\.invalid:1883"):
        check_cluster_mappings(settings_file, tmp_path / "data")


def test_check_refuses_the_mapping_only_in_a_cluster(settings_file: Path, tmp_path: Path) -> None:
    options = UpOptions(directory=tmp_path / "data", config=settings_file)
    record_broker(options.directory)
    assert check_project(options).errors == []

    (options.directory / HOSTS_FILE).parent.mkdir()
    (options.directory / HOSTS_FILE).write_bytes(msgspec.json.encode([Host("first", "a:1"), Host("b", "b:1")]))
    (error,) = check_project(options).errors
    assert "mapping both reads both" in error
