"""Test where the commands for deployments send a user who types them on a further host of a cluster."""

import argparse

import pytest

from edgewater.cli.login_folder import get_login_folder
from edgewater.errors import StopError
from edgewater_server.cli.controller_options import connect
from edgewater_server.fleet.controller.client import CONTROLLER_URL
from tests.support.fakes.first_host import serve_first_host

FIRST_HOST_ADVICE = r"this is host:b .* on the first host, first\.example"


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """The data folder of host b, in the current folder."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    with serve_first_host(tmp_path) as first:
        yield first.join("b").rename(tmp_path / "project/edgewater-data")


def test_user_without_a_login_is_sent_to_the_first_host(directory):
    for option in (None, directory):
        with pytest.raises(StopError, match=FIRST_HOST_ADVICE):
            connect(argparse.Namespace(dir=option))


def test_user_with_a_login_who_names_the_folder_is_sent_to_the_first_host(directory):
    login = get_login_folder()
    assert login.is_relative_to(directory.parents[1])
    login.mkdir(parents=True)
    (login / CONTROLLER_URL).write_text("https://127.0.0.1:1")

    with pytest.raises(StopError, match=FIRST_HOST_ADVICE):
        connect(argparse.Namespace(dir=directory))


def test_machine_in_no_cluster_is_still_told_to_start_up(directory):
    with pytest.raises(StopError, match="start `edgewater up --host"):
        connect(argparse.Namespace(dir=directory.parent / "other"))
