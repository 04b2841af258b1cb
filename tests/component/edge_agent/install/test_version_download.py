"""Test with the real pip, and folders as indexes, where `agent upgrade --to VERSION` gets the version from."""

import os
import sys

import pytest

from edge_agent.install import version_download
from edge_agent.install.upgrade import open_upgrade_source
from edgewater.errors import SettingsError, StopError
from tests.support.data.wheels import build_wheel


@pytest.fixture
def configure_pip(tmp_path, monkeypatch):
    monkeypatch.setattr(version_download, "_PIP", (sys.executable, "-m", "pip"))
    for name in [name for name in os.environ if name.startswith("PIP_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)

    def configure(**settings):
        for name, value in settings.items():
            monkeypatch.setenv(f"PIP_{name.upper()}", value)

    return configure


def publish(index, name, version, requires=()):
    wheel = build_wheel(index / name, name, version, requires=requires)
    (index / name / "index.html").write_text(f'<!DOCTYPE html><a href="{wheel.name}">{wheel.name}</a>')
    return index.as_uri()


@pytest.mark.parametrize(
    "settings",
    [
        {"index_url": ""},
        {"extra_index_url": "file:///srv/wheels"},
        {"index_url": "https://PyPI.org/simple"},
        {"index_url": "https://www.piwheels.org/simple"},
    ],
)
def test_version_is_refused_without_an_own_index(configure_pip, settings, tmp_path):
    configure_pip(no_index="1", **settings)  # Even if the check were broken, pip would contact nobody.
    with pytest.raises(SettingsError, match="index of your own"), open_upgrade_source("9.0", tmp_path):
        pass


def test_extra_index_provides_dependencies_but_never_edgewater(configure_pip, tmp_path):
    own = publish(tmp_path / "own", "edgewater", "9.0", requires=["gauge"])
    extra = publish(tmp_path / "extra", "edgewater", "9.1")
    publish(tmp_path / "extra", "gauge", "1.0")
    configure_pip(index_url=own, extra_index_url=extra)
    folder = tmp_path / "download"

    with pytest.raises(StopError, match="No matching distribution"):
        version_download.download_version("9.1", folder)

    version_download.download_version("9.0", folder)
    assert sorted(os.listdir(folder)) == ["edgewater-9.0-py3-none-any.whl", "gauge-1.0-py3-none-any.whl"]


def test_find_links_alone_keeps_pip_away_from_every_index():
    assert version_download._restrict_to_own_index({"find-links": "/srv/wheels"}) == {"PIP_NO_INDEX": "1"}
