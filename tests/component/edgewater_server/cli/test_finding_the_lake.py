"""All commands find their lake by one rule."""

import json
from pathlib import Path
from unittest.mock import Mock

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.errors import RetryError
from edgewater.settings.project import DATA_DIRECTORY, LAKE_VARIABLE, SETTINGS_FILE
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from lake.commits import open_commits
from lake.stores import location

FOLDER = "edgewater-data/lake"
BUCKET = "s3://plant/lake"
Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv(LAKE_VARIABLE, raising=False)
    location._warn_once.cache_clear()
    (DATA_DIRECTORY / "run").mkdir(parents=True)
    make_lake(FOLDER)


def make_lake(path: str) -> None:
    with open_commits(path, create=True) as lake:
        lake.write({"origin": pa.table({"path": [path]})})


def configure(lake: str, file: Path = SETTINGS_FILE) -> None:
    file.write_text(f'[project]\n[worker]\nlake = "{lake}"\n')
    file.chmod(0o644)


def find_with_status(capsys: Capture, *options: str) -> str:
    main(["status", "--json", *options])
    return str(json.loads(capsys.readouterr().out)["lake"]["directory"])


def find_with_commands(capsys: Capture, *options: str) -> set[str]:
    assert main(["query", "SELECT path FROM origin", "--format", "csv", *options]) == 0
    return {capsys.readouterr().out.split()[-1].strip('"'), find_with_status(capsys, *options)}


def test_each_source_overrides_those_after_it(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    for path in ("of-file", "of-variable", "of-up", "copy/lake"):
        make_lake(path)
    Path("copy/run").mkdir()
    assert find_with_commands(capsys) == {FOLDER}

    configure("of-file")
    assert find_with_commands(capsys) == {"of-file"}

    monkeypatch.setenv(LAKE_VARIABLE, "of-variable")
    assert find_with_commands(capsys) == {"of-variable"}
    assert find_with_commands(capsys, "--dir", "edgewater-data") == {FOLDER}

    StatusFile(DATA_DIRECTORY / "run", "up").write(UpStatus(lake="of-up"))
    assert find_with_commands(capsys) == {"of-up"}
    assert find_with_commands(capsys, "--dir", "copy") == {"copy/lake"}


def test_file_of_config_names_the_lake_and_the_other_one_is_reported(
    capsys: Capture, caplog: pytest.LogCaptureFixture
) -> None:
    make_lake("shared")
    configure("shared", Path("other.toml"))

    assert find_with_status(capsys, "--config", "other.toml") == "shared"
    assert caplog.messages == [
        f"the settings name the lake shared, so the one at {FOLDER} is not used; --dir selects it"
    ]


def test_project_does_not_name_the_lake_of_another_data_folder(capsys: Capture) -> None:
    make_lake("shared")
    configure("shared")
    Path("scratch/run").mkdir(parents=True)

    assert find_with_status(capsys, "--dir", "scratch") == "scratch/lake"


@pytest.mark.parametrize(("size", "expected"), [([None], FOLDER), ([100], BUCKET), (RetryError("it is down"), BUCKET)])
def test_folder_counts_only_while_the_bucket_is_known_to_be_empty(
    size: object, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    configure(BUCKET)
    monkeypatch.setattr(location, "open_object_storage", lambda *_: Mock(size=Mock(side_effect=size)))

    assert location.locate_lake(DATA_DIRECTORY) == expected


def test_backup_before_a_migration_copies_the_folder() -> None:
    configure("still-empty")

    assert main(["backup", "backups"]) == 0
    (backup,) = Path("backups").glob("edgewater-*")
    with open_commits(backup / "lake") as lake:
        assert lake.snapshot().query("FROM origin").arrow()["path"].to_pylist() == [FOLDER]


def test_backup_on_another_host_does_not_advise_starting_a_stack(capsys: Capture) -> None:
    assert main(["backup", "backups", "--dir", "absent"]) == 1
    assert "absent does not exist; run `backup` on the machine and in the folder of" in capsys.readouterr().err


def test_controller_reads_the_lake_of_the_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    make_lake("shared")
    configure("shared")
    run_controller = Mock(return_value=0)
    monkeypatch.setattr("edgewater_server.fleet.controller.service.run_controller", run_controller)

    assert main(["controller", "run"]) == 0
    assert run_controller.call_args.args[0].lake == "shared"
