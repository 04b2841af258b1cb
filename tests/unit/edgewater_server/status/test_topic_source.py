"""Test which log a reader of the status follows in a directory of `edgewater up`."""

from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.status.topic_source import find_cluster, find_cluster_log

KAFKA = '[kafka_client]\nbootstrap_servers = "kafka:9092"\n'
EXTERNAL = {"stack_id": "here", "bootstrap_servers": "kafka:9092"}


def prepare(directory: Path, settings: str, up: dict[str, str] | None) -> Path:
    if up is not None:
        (directory / "run").mkdir()
        StatusFile(directory / "run", "up").write(UpStatus(**up))
    file = directory / "edgewater.toml"
    file.write_text(settings)
    return file


@pytest.mark.parametrize(
    ("up", "is_followed"),
    [
        pytest.param(EXTERNAL, True, id="external"),
        pytest.param({"state": "stopped"}, True, id="stopped"),
        pytest.param({"state": "starting"}, False, id="embedded"),
        pytest.param(EXTERNAL | {"bootstrap_servers": "old:9092"}, False, id="edited"),
    ],
)
def test_log_is_followed_unless_up_runs_with_another(tmp_path: Path, up: dict[str, str], is_followed: bool) -> None:
    assert (find_cluster(tmp_path, prepare(tmp_path, KAFKA, up)) is not None) == is_followed


def test_up_that_shares_no_status_still_has_a_log_for_elections(tmp_path: Path) -> None:
    file = prepare(tmp_path, KAFKA + "[status]\nshare = false", EXTERNAL)
    assert find_cluster(tmp_path, file) is None
    assert find_cluster_log(tmp_path, file) is not None


def test_broken_settings_are_an_error_only_where_up_has_not_run(tmp_path: Path) -> None:
    with pytest.raises(SettingsError):
        find_cluster(tmp_path, prepare(tmp_path, "[kafka", None))
    assert find_cluster(tmp_path, prepare(tmp_path, "[kafka", EXTERNAL)) is None
