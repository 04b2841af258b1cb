"""Install and run Edgewater with the system's Python, which is new enough for a device, but not for the server."""

import os
import shutil
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement

from tests.support.data.wheels import build_wheel, offline_pip_variables
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.device_python import DEVICE_PYTHON, fetch_device_libraries

EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
REFUSAL = "duckdb==0+edgewater.server.needs.python.3.14"
MESSAGE = "this needs Python 3.14 or newer, and "


@pytest.fixture
def run_old_python(tmp_path):
    """Return a function that runs the old Python with all of our packages, as after a plain `pip install .`."""
    requires("device-python")
    environment = {
        "PATH": os.defpath,
        "HOME": str(tmp_path),
        "PYTHONPATH": f"{ROOT}{os.pathsep}{fetch_device_libraries()}",
    }

    def run(*arguments):
        command = [DEVICE_PYTHON, *arguments]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    return run


def list_requirements(extra, python):
    """Return what `extra` requires on that Python, including what our own extras in it require."""
    requirements = []
    for requirement in map(Requirement, EXTRAS[extra]):
        if requirement.name == "edgewater":
            for included in requirement.extras:
                requirements += list_requirements(included, python)
        elif requirement.marker is None or requirement.marker.evaluate({"python_version": python}):
            requirements.append(f"{requirement.name}{requirement.specifier}")
    return requirements


@pytest.mark.parametrize("python", ["3.11", "3.13", "3.14", "3.15"])
def test_only_the_extras_of_the_server_are_refused_and_only_before_python_3_14(python):
    refused = {extra for extra in EXTRAS if REFUSAL in list_requirements(extra, python)}

    of_server = {"all", "ca", "console", "deploy", "lake", "oidc", "s3", "stream"}
    assert refused == (of_server if python in {"3.11", "3.13"} else set())


def test_pip_names_the_python_and_keeps_the_installed_version(tmp_path):
    requires("device-python")
    wheels, environment = tmp_path / "wheels", tmp_path / "venv"
    subprocess.run([DEVICE_PYTHON, "-m", "venv", "--without-pip", environment], check=True)
    python = environment / "bin" / "python"
    (site_packages,) = environment.glob("lib/*/site-packages")
    shutil.unpack_archive(build_wheel(wheels, "edgewater", "0.10.0"), site_packages, "zip")

    # Every real requirement can be met, so that only the refusal can stop pip.
    for name, version in (("cryptography", "51"), ("psutil", "8"), ("duckdb", "2.0.1")):
        build_wheel(wheels, name, version)
    wheel = build_wheel(wheels, "edgewater", "0.11.0", requires=EXTRAS["ca"])

    command = [sys.executable, "-m", "pip", "--python", python, "install", "--find-links", wheels, wheel]
    variables = os.environ | offline_pip_variables(tmp_path / "cache")
    upgrade = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)

    assert upgrade.returncode == 1
    assert REFUSAL in upgrade.stderr
    version = subprocess.check_output([python, "-I", "-c", "import edgewater; print(edgewater.VERSION)"], text=True)
    assert version == "0.10.0\n"


@pytest.mark.parametrize("words", ["agent install --help", "check --help", "import --help", "settings"])
def test_command_of_a_device_works(run_old_python, words):
    result = run_old_python("-m", "edgewater", *words.split())
    assert (result.returncode, result.stderr) == (0, "")


def test_completion_has_only_the_commands_that_work(run_old_python):
    script = run_old_python("-m", "edgewater", "completion", "bash").stdout
    assert "spool-policy" in script
    assert "dead-letters" not in script


@pytest.mark.parametrize(
    "words", ["up", "query", "mqtt run", "jobs", "settings bridge", "import --sql FROM(VALUES(1)) --preview"]
)
def test_command_of_the_server_names_the_python_in_one_line(run_old_python, words):
    result = run_old_python("-m", "edgewater", *words.split())

    (line,) = result.stderr.splitlines()
    assert MESSAGE in line
    assert result.returncode == 1


@pytest.mark.parametrize(("extra", "condition"), [("lake", ", with Python 3.14 or newer"), ("import", "")])
def test_advice_names_the_python_only_for_an_extra_of_the_server(run_old_python, extra, condition):
    result = run_old_python(
        "-c", f"from edgewater.install_advice import advise_install; print(advise_install({extra!r}))"
    )
    assert result.stdout == f"pip install '.[{extra}]' in your clone of Edgewater{condition}\n"


@pytest.mark.parametrize("name", ["Job", "open", "testing.JobKit"])
def test_python_api_of_the_server_names_the_python(run_old_python, name):
    result = run_old_python("-c", f"import edgewater; edgewater.{name}")
    assert f"ServerPackageError: {MESSAGE}" in result.stderr
