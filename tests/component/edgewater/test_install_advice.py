"""Follow the advice on a missing package where Edgewater was installed as a tool."""

import json
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
import uv

from edgewater import install_advice
from edgewater.install_advice import advise_install, advise_install_package
from tests.support.data.wheels import build_wheel


def build_tool(folder):
    """Write a wheel with our name and two extras, whose command prints the advice for `chat`."""
    requires = [
        f"for_{extra} @ {build_wheel(folder, f'for_{extra}', '1').as_uri()} ; extra == '{extra}'"
        for extra in ("http", "chat")
    ]
    path = build_wheel(folder, "edgewater", "1", requires=requires)

    source = Path(install_advice.__file__).read_text() + "def main(): print(advise_install('chat'))"
    with zipfile.ZipFile(path, "a") as wheel:
        wheel.writestr("advice.py", source)
        wheel.writestr("edgewater-1.dist-info/entry_points.txt", "[console_scripts]\nedgewater = advice:main\n")
    return path


@pytest.mark.parametrize("has_local_package", [False, True])
def test_advice_under_uv_adds_the_extra_and_removes_nothing(tmp_path, has_local_package):
    programs = [str(tmp_path / ".local/bin"), os.path.dirname(uv.find_uv_bin())]
    variables = {"HOME": str(tmp_path), "PATH": os.pathsep.join(programs), "UV_OFFLINE": "1", "UV_NO_CONFIG": "1"}

    def run(*command):
        return subprocess.check_output(command, cwd=tmp_path, env=variables, text=True)

    options = ["--with", build_wheel(tmp_path, "for_me", "1")] if has_local_package else []
    run("uv", "tool", "install", f"{build_tool(tmp_path / 'my wheels')}[http]", "--python", sys.executable, *options)
    tools = Path(run("uv", "tool", "dir").strip())
    before = {path.stem for path in tools.rglob("for_*.py")}

    run("/bin/sh", "-c", run("edgewater"))
    if not has_local_package:
        run("uv", "tool", "upgrade", "--reinstall", "edgewater")

    assert "for_http" in before
    assert {path.stem for path in tools.rglob("for_*.py")} == before | {"for_chat"}


@pytest.fixture
def environment(tmp_path, monkeypatch):
    """Make Edgewater appear to be installed from a Git repository, in the folder that this returns."""
    prefix = tmp_path / "edgewater"
    record = prefix / "edgewater-1.dist-info"
    record.mkdir(parents=True)
    (record / "METADATA").write_text("Name: edgewater\nVersion: 1\n")
    origin = {"url": "https://example.org/e", "vcs_info": {"vcs": "git", "requested_revision": "v1"}}
    (record / "direct_url.json").write_text(json.dumps(origin))

    monkeypatch.setattr(sys, "prefix", str(prefix))
    monkeypatch.syspath_prepend(prefix)
    return prefix


def test_advice_under_uv_repeats_the_earlier_packages(environment):
    requirements = '[{name = "edgewater", extras = ["all"]}, {name = "numpy", specifier = ">=2"}]'
    (environment / "uv-receipt.toml").write_text(f"[tool]\nrequirements = {requirements}")

    assert advise_install_package("pandas") == (
        "uv tool install 'edgewater[all] @ git+https://example.org/e@v1' --with 'numpy>=2' --with pandas"
    )


@pytest.mark.parametrize("recorded", ["/my [old] clone[all]", "edgewater[all] @ git+https://example.org/e@v1"])
def test_advice_under_pipx_names_its_environment_and_keeps_the_extras(environment, recorded):
    (environment / "pipx_metadata.json").write_text(json.dumps({"main_package": {"package_or_url": recorded}}))

    assert (
        advise_install("chat") == "pipx runpip edgewater install 'edgewater[all,chat] @ git+https://example.org/e@v1'"
    )
    assert advise_install_package("pandas") == "pipx inject edgewater pandas"


@pytest.mark.parametrize("marker", ["uv-receipt.toml", "pipx_metadata.json"])
def test_advice_names_the_clone_if_the_records_are_unusable(environment, marker):
    (environment / marker).write_text("[")
    (environment / "edgewater-1.dist-info/direct_url.json").unlink()

    assert advise_install("chat").endswith(" '.[chat]' in your clone of Edgewater")
