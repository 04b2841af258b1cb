"""Test the server's commands that work in an installation without extras."""

import json
import subprocess
import sys

import pytest

from tests.support.processes import Product
from tests.support.wait import DEADLINE_S

WITHOUT_EXTRAS = """
import sys, sysconfig
from edgewater.cli.main import main

sysconfig.get_config_vars()  # This loads a module of the standard library that its list omits.
INSTALLED = {"edgewater", "edge_agent", "edgewater_server", "lake", "stream_jobs", "msgspec", "paho"}

class Missing:
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] not in INSTALLED | sys.stdlib_module_names:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, Missing())
sys.exit(main())
"""
EDGEWATER = [sys.executable, "-c", WITHOUT_EXTRAS]


@pytest.fixture(scope="module")
def broker_folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("broker")
    with Product(
        folder / "run", "mqtt", [*EDGEWATER, "mqtt", "run", "--port", "0", "--run-dir", folder / "run"]
    ) as broker:
        broker.ready()
        yield folder


def run(folder, *words):
    command = [*EDGEWATER, *words, "--dir", folder]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False, timeout=DEADLINE_S)


def test_status_shows_the_broker_without_its_memory(broker_folder):
    result = run(broker_folder, "status", "--json")
    (service,) = json.loads(result.stdout)["processes"]
    assert (service["name"], service["memory_bytes"]) == ("mqtt", None)


def test_audit_of_running_services_names_the_extra_to_install(broker_folder):
    result = run(broker_folder, "doctor", "--security")
    assert result.returncode == 1
    assert "needs the package psutil, which is not installed: pip install '.[stream]'" in result.stderr
