"""Test that a backup has the files that the mappings name."""

import pytest

from edgewater.settings.project import DATA_DIRECTORY, FOLDER_VARIABLE
from edgewater_server.operations.backup.project import PROJECT_FOLDER, copy_project
from tests.support.data.decoders import FORMAT, write_decoder


def test_backup_has_the_decoders_with_their_modules_and_the_schemas(tmp_path, monkeypatch):
    project = tmp_path / "project"
    (project / DATA_DIRECTORY.name).mkdir(parents=True)
    monkeypatch.chdir(project)
    monkeypatch.setenv(FOLDER_VARIABLE, str(project))
    write_decoder(project, "import units")
    (project / "units.py").write_text("FACTOR = 2")
    (project / "order.avsc").write_text('"long"')
    (project / "edgewater.toml").write_text(f'[project]\n[[mappings]]\n{FORMAT}[[mappings]]\nschema = "order.avsc"')

    copy_project(project / DATA_DIRECTORY.name, tmp_path / "backup", pytest.fail)
    copies = {path.name for path in (tmp_path / "backup" / PROJECT_FOLDER).iterdir()}
    assert copies == {"edgewater.toml", "decode.py", "units.py", "order.avsc"}
