"""A deployed function sees its packages as it does after a real `pip install` of the same wheel."""

import json
import shutil
import stat
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from edge_agent.deployments.store import Condition, ReleaseStore
from edge_agent.functions.starting.fork_server_client import ForkServerClient
from edge_agent.functions.supervision.deployed_sources import DeployedSource
from edgewater.protocol.releases import encode_manifest
from edgewater_server.fleet.releases.build import build_release, read_source
from edgewater_server.fleet.releases.differences import find_differences
from tests.support.fakes.deployed_device import PLATFORM, ReleaseServer
from tests.support.services.function_device import Device

MEMBERS = {
    "kit/__init__.py": "import sys\ndef main(): print('entry point', sys.argv[1:])\n",
    "kit/__main__.py": "print('module')\n",
    "kit/tool": "#!/bin/sh\necho tool\n",
    "kit.pth": "kit_extra\nimport os; os.environ['KIT'] = os.environ.get('KIT', '') + 'ran'\n",
    "kit_extra/by_path.py": "NAME = 'by path'\n",
    "typing_extensions.py": "ORIGIN = 'the wheel'\n",
    "colorsys.py": "raise ImportError('an old backport')\n",
    "kit-1.data/purelib/pure.py": "",
    "kit-1.data/scripts/kit-script": "#!python\nimport by_path\nprint(by_path.NAME)\n",
    "kit-1.data/scripts/kit-binary": "#!/bin/sh\necho binary\n",
    "kit-1.data/data/share/kit/table.csv": "1,2",
    "kit-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: kit\nVersion: 1\n",
    "kit-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    "kit-1.dist-info/entry_points.txt": "[console_scripts]\nkit-entry = kit:main\n[plugins]\nkit-plugin = kit:main\n",
}
PROBE = """\
import colorsys, json, os, shutil, subprocess, sys, sysconfig
from importlib import metadata
from pathlib import Path
import by_path, kit, typing_extensions

def run(*command):
    return subprocess.run(command, capture_output=True, text=True).stdout.strip()

Path(OUTPUT).write_text(json.dumps({
    "pinned": typing_extensions.ORIGIN,
    "standard library": colorsys.__file__,
    "pth": [by_path.NAME, os.environ["KIT"]],
    "modes": {path.name: os.access(path, os.X_OK) for path in Path(kit.__file__).parent.iterdir() if path.is_file()},
    "scripts": [run("kit-entry", "a"), run("kit-script"), run(sysconfig.get_path("scripts") + "/kit-binary")],
    "no script": shutil.which("kit-plugin"),
    "subprocess": run(sys.executable, "-m", "kit"),
    "data": [Path(base, "share/kit/table.csv").read_text() for base in (sys.prefix, sysconfig.get_path("data"))],
    "record": sorted(file.read_text() for file in metadata.files("kit") if file.name in ("table.csv", "pure.py")),
    "version": metadata.version("kit"),
}))
"""


def write_wheel(folder: Path, members: dict[str, str]) -> Path:
    path = folder / "kit-1-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for name, text in {**members, "kit-1.dist-info/RECORD": "".join(f"{name},,\n" for name in members)}.items():
            member = zipfile.ZipInfo(name)
            member.external_attr = (stat.S_IFREG | (0o755 if text.startswith("#!") else 0o644)) << 16
            archive.writestr(member, text)
    return path


@pytest.fixture(scope="module")
def with_pip(tmp_path_factory: pytest.TempPathFactory) -> dict[str, object]:
    folder = tmp_path_factory.mktemp("pip")
    python = folder / "venv/bin/python"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / "venv"], check=True)
    install = ["--isolated", "--python", python, "install", "--quiet", "--no-index", write_wheel(folder, MEMBERS)]
    subprocess.run([sys.executable, "-m", "pip", *install], check=True)
    probe = f"OUTPUT = {str(folder / 'seen')!r}\n{PROBE}"
    subprocess.run([python, "-c", probe], env={"PATH": f"{python.parent}:/usr/bin:/bin"}, cwd=folder, check=True)
    seen = json.loads((folder / "seen").read_text())
    # Some versions of Python read the `.pth` files of a virtual environment twice.
    seen["pth"][1] = seen["pth"][1].replace("ranran", "ran")
    return seen


@pytest.mark.parametrize("is_from_old_agent", [False, True])
def test_function_sees_what_it_sees_after_pip_install(
    tmp_path: Path, with_pip: dict[str, object], is_from_old_agent: bool
) -> None:
    code = f"OUTPUT = {str(tmp_path / 'seen')!r}\n{PROBE}"
    code += "import msgspec.yaml\nfrom edgewater import every\n@every(60)\ndef tank(): return 1\n"
    wheel = write_wheel(tmp_path, {**MEMBERS, "msgspec/__init__.py": "raise ImportError('not the agent`s')"})
    files, store = ReleaseServer(), ReleaseStore(tmp_path / "store", PLATFORM)
    release = files.add_release({"boiler.py": code.encode()}, {wheel.name: wheel.read_bytes()})
    installed = store.install(release, files.create_downloader())
    if is_from_old_agent:
        shutil.rmtree(installed.packages / ".prefix")
        with zipfile.ZipFile(wheel) as archive:
            archive.extract("kit-1.dist-info/RECORD", installed.packages)
    assert store.verify(release, has_failed=False) == (Condition.INTACT, installed)
    assert not store.repaired_folders

    fork_server = ForkServerClient()
    device = Device(tmp_path, fork_server)
    device.create(accepts_deployments=True)
    try:
        device.supervisor.deploy("boiler", DeployedSource(str(installed.path), bytes(8), (str(installed.packages),)))
        device.wait(lambda: device.values or device.supervisor.problem)
        assert device.supervisor.problem == ""
    finally:
        device.supervisor.close()
        fork_server.close()
    assert json.loads((tmp_path / "seen").read_text()) == with_pip
    assert with_pip["scripts"] == ["entry point ['a']", "by path", "binary"]


def test_included_program_keeps_its_mode_and_gets_it_back(tmp_path: Path) -> None:
    (tmp_path / "boiler.py").write_text('# /// script\n# [tool.edgewater]\n# include = ["read.sh"]\n# ///\n')
    (tmp_path / "read.sh").write_text("#!/bin/sh\necho 71.5\n")
    plain = build_release(read_source(tmp_path / "boiler.py"), [], tmp_path)
    assert b"executable" not in encode_manifest(plain.manifest), "the versions of such releases must not change"
    (tmp_path / "read.sh").chmod(0o700)
    built = build_release(read_source(tmp_path / "boiler.py"), [], tmp_path)
    files, store = ReleaseServer(), ReleaseStore(tmp_path / "store", PLATFORM)
    for name in ("boiler.py", "read.sh"):
        files.add_blob((tmp_path / name).read_bytes())
    release = files.add_blob(encode_manifest(built.manifest))
    program = store.install(release, files.create_downloader()).path.with_name("read.sh")
    assert subprocess.check_output([program]) == b"71.5\n"
    program.chmod(0o644)
    store.verify(release, has_failed=False)
    assert subprocess.check_output([program]) == b"71.5\n"


def test_differences_from_pip_are_named(tmp_path: Path) -> None:
    metadata = "Name: kit\nRequires-Dist: msgspec<0.2\nRequires-Dist: edgewater<0.1; extra == 'old'\n"
    wheel = write_wheel(tmp_path, {**MEMBERS, "kit-1.dist-info/METADATA": metadata, "kit-1.data/headers/kit.h": ""})
    warnings = find_differences(["msgspec==0.1", "edgewater>=0.1", "kit==1"], [wheel, wheel])
    assert [warning.split(",")[0].split(";")[0] for warning in warnings] == [
        "the header asks for msgspec==0.1",
        "kit asks for msgspec<0.2",
        "kit has data files such as share/kit/table.csv",
        "kit has C headers",
    ]
    assert find_differences(["kit"], [write_wheel(tmp_path, {"kit-1.data/data/share/man/man1/kit.1": ""})]) == []
