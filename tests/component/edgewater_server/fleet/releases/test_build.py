"""Building and uploading a release. The tests that run uv and pip use wheels in a local folder, except the last."""

import functools
import http.server
import os
import tempfile
import threading
import zipfile
from pathlib import Path

import pytest

from edgewater.errors import LimitError, RejectError, StopError
from edgewater.protocol.releases import RELEASE_BYTES_MAX, Platform, decode_manifest, select_wheels
from edgewater_server.fleet.releases import build
from edgewater_server.fleet.releases.build import Release, build_release, count_download_bytes, list_pins, read_source
from edgewater_server.fleet.releases.platforms import get_uv_platform, list_wheel_tags, merge_platforms, parse_platform
from edgewater_server.fleet.releases.requirements import list_requirements
from edgewater_server.fleet.releases.resolver import WheelResolver
from edgewater_server.fleet.releases.upload import upload_release
from tests.support.data.wheels import build_wheel, offline_pip_variables

PI = Platform("aarch64", "3.11", "glibc", "2.36")
PC = Platform("x86_64", "3.13", "glibc", "2.41")
OLD_PI = Platform("armv7l", "3.11", "glibc", "2.36")


class Project:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.wheels = folder / "wheels"
        self.wheels.mkdir()

    def build(self, header: str, *platforms: Platform, code: str = "", previous: Release | None = None) -> Release:
        script = self.folder / "boiler.py"
        script.write_text("".join(f"# {line}\n" for line in ["/// script", *header.split("\n"), "///"]) + code)
        return build_release(
            read_source(script),
            platforms,
            Path(tempfile.mkdtemp(dir=self.folder)),
            previous=previous and previous.manifest,
            find_links=[str(self.wheels)],
        )


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    for name, value in offline_pip_variables(tmp_path / "cache").items():
        monkeypatch.setenv(name, value)
    return Project(tmp_path)


@pytest.fixture
def resolutions(project: Project, monkeypatch: pytest.MonkeyPatch) -> list[tuple]:
    """Replace uv and pip with one wheel for each platform, and record the calls."""
    calls = []

    def fetch_wheels(self, requirements, platform, pins):
        calls.append((requirements, platform, pins))
        return [build_wheel(project.wheels, "probe", "1.0", f"cp311-abi3-linux_{platform.machine}")]

    monkeypatch.setattr(WheelResolver, "fetch_wheels", fetch_wheels)
    return calls


class FakeController:
    def __init__(self) -> None:
        self.stored: list[str] = []

    def find_missing_files(self, digests):
        return sorted(set(digests) - set(self.stored))

    def upload_file(self, digest, content):
        self.stored.append(digest)


def wheel_names(release: Release, platform: Platform) -> list[str]:
    return [wheel.path.removesuffix(".whl") for wheel in select_wheels(release.manifest, platform)]


def test_release_without_dependencies_is_the_same_for_all_platforms(project: Project) -> None:
    (project.folder / "helper.py").write_text("x = 1")
    header = '[tool.edgewater]\ninclude = ["helper.py"]\nconfig = { limit = 90 }'
    release = project.build(header, PI, code="import helper")
    manifest = decode_manifest(release.contents[release.digest])
    assert [file.path for file in manifest.files] == ["boiler.py", "helper.py"]
    assert (manifest.main, manifest.config, manifest.builds) == ("boiler.py", {"limit": 90}, ())
    assert project.build(header, code="import helper").digest == release.digest
    with pytest.raises(RejectError, match=r"imports helper\.py"):
        project.build("", code="import helper")


def test_changed_code_resolves_nothing_and_moves_only_itself(project: Project, resolutions: list) -> None:
    controller = FakeController()
    first = project.build('dependencies = ["probe"]', PI, PC)
    upload_release(controller, first)
    assert (len(controller.stored), controller.stored[-1]) == (4, first.digest)
    second = project.build('dependencies = ["probe"]', PI, code="x = 1", previous=first)
    upload_release(controller, second)
    assert len(resolutions) == 2
    [script] = second.manifest.files
    assert controller.stored[4:] == [script.digest, second.digest]
    assert count_download_bytes(second, PI, first.manifest) == script.size + len(second.contents[second.digest])
    assert count_download_bytes(second, PI, second.manifest) == 0
    with pytest.raises(RejectError, match=r"no longer has probe-1\.0.*--upgrade"):
        upload_release(FakeController(), second)


def test_new_platform_or_requirement_is_resolved_with_the_previous_pins(project: Project, resolutions: list) -> None:
    first = project.build('dependencies = ["probe"]', PI)
    assert len(project.build('dependencies = ["probe"]', PI, PC, previous=first).manifest.builds) == 2
    project.build('dependencies = ["probe"]', PI, code="app = None", previous=first)
    assert resolutions[1:] == [
        (("probe",), PC, ["probe==1.0"]),
        (("probe", "waitress<3.2,>=3.1.1"), PI, ["probe==1.0"]),
    ]


@pytest.mark.parametrize(
    ("header", "platforms", "message"),
    [
        ('dependencies = ["probe"]', [], "--platform aarch64/3.11"),
        ('dependencies = ["probe=1"]', [PI], "'probe=1' is invalid"),
        ('dependencies = ["probe @ file:///probe.tar.gz"]', [PI], "names a URL"),
        ('dependencies = ["edgewater[lake]"]', [PI], "not for functions"),
        ('requires-python = ">=3.12"', [PC, PI], "targets on aarch64/3.11"),
        ('requires-python = "3.12"', [PC], "write it like"),
    ],
)
def test_header_that_cannot_be_met_is_rejected(project: Project, header: str, platforms: list, message: str) -> None:
    with pytest.raises(RejectError, match=message):
        project.build(header, *platforms)


@pytest.mark.parametrize(
    ("name", "message"),
    [("a.txt", "ends in .py"), ("json.py", "rename it"), ("a b.py", "not allowed"), ("a.py", r"a\.py:2: SyntaxError")],
)
def test_file_that_no_device_could_load_is_rejected(tmp_path: Path, name: str, message: str) -> None:
    (tmp_path / name).write_text("\ndef f(:")
    with pytest.raises(RejectError, match=message):
        read_source(tmp_path / name)


def test_limits_apply_to_included_files_and_unpacked_wheels(project: Project, resolutions: list, monkeypatch) -> None:
    (project.folder / "big").touch()
    os.truncate(project.folder / "big", RELEASE_BYTES_MAX)
    with pytest.raises(LimitError, match="size in bytes"):
        project.build('tool.edgewater.include = ["big"]')
    monkeypatch.setattr(build, "RELEASE_FILES_MAX", 4)
    with pytest.raises(LimitError, match=r"files on aarch64/3\.11 of 5 exceeds"):
        project.build('dependencies = ["probe"]', PI)


def test_private_key_is_not_included(project: Project) -> None:
    (project.wheels / "key.pem").write_text("-----BEGIN EC PRIVATE KEY-----\n")
    with pytest.raises(RejectError, match=r"wheels/key\.pem has a private key"):
        project.build('tool.edgewater.include = ["**"]')


def test_packages_of_the_agent_are_not_requirements() -> None:
    assert list_requirements(["msgspec>=0.1", "Edgewater[modbus]", "b >= 1"]) == ("b>=1", "pymodbus<4,>=3.10")


def test_platforms_are_merged_to_the_oldest_c_library() -> None:
    older = Platform("aarch64", "3.11", "glibc", "2.9")
    assert merge_platforms([PC, PI, older, PC]) == [older, PC]
    assert get_uv_platform(Platform("x86_64", "3.11", "glibc", "2.30")) == "x86_64-manylinux_2_28"
    assert list_wheel_tags(parse_platform("arm64/3.12/musl"))[::3] == ["musllinux_1_2_aarch64", "linux_aarch64"]
    for text in ("aarch64", "pi/3.11", "aarch64/311"):
        with pytest.raises(RejectError, match="write it like"):
            parse_platform(text)


def test_each_platform_gets_its_own_wheels_and_markers(project: Project) -> None:
    requires = ["arm_only; platform_machine != 'x86_64'", "old_python; python_version < '3.12'", "msgspec", "native"]
    build_wheel(project.wheels, "probe", "1.0", requires=[*requires, "absent; sys_platform == 'win32'"])
    build_wheel(project.wheels, "arm_only", "1.0")
    build_wheel(project.wheels, "old_python", "1.0")
    for version, tag in [
        ("3.0", "cp311-cp311-manylinux_2_39_aarch64"),
        ("2.0", "cp311-cp311-manylinux2014_aarch64"),
        ("2.0", "cp313-cp313-manylinux_2_28_x86_64"),
        ("1.0", "cp311-cp311-linux_armv7l"),
    ]:
        build_wheel(project.wheels, "native", version, tag)
    release = project.build('dependencies = ["probe"]', PI, PC, OLD_PI)
    arm_only, old_python, probe = (f"{name}-1.0-py3-none-any" for name in ("arm_only", "old_python", "probe"))
    assert wheel_names(release, PC) == ["native-2.0-cp313-cp313-manylinux_2_28_x86_64", probe]
    assert wheel_names(release, PI) == [arm_only, "native-2.0-cp311-cp311-manylinux2014_aarch64", old_python, probe]
    assert wheel_names(release, OLD_PI) == [arm_only, "native-1.0-cp311-cp311-linux_armv7l", old_python, probe]


def test_versions_are_kept_until_an_upgrade(project: Project) -> None:
    build_wheel(project.wheels, "my_probe", "1.0")
    build_wheel(project.wheels, "other", "1.0")
    first = project.build('dependencies = ["my-probe"]', PI)
    build_wheel(project.wheels, "my_probe", "2.0")
    for previous, version in ((first, "1.0"), (None, "2.0")):
        release = project.build('dependencies = ["my-probe", "other"]', PI, previous=previous)
        assert list_pins(select_wheels(release.manifest, PI)) == [f"my-probe=={version}", "other==1.0"]


@pytest.mark.parametrize("platform", [PI, OLD_PI], ids=str)
def test_missing_wheel_names_the_package_the_platform_and_the_remedies(project: Project, platform: Platform) -> None:
    build_wheel(project.wheels, "native", "1.0", "cp311-cp311-manylinux2014_x86_64")
    (project.wheels / "native-1.0.tar.gz").touch()
    with pytest.raises(RejectError, match=rf"(?s)no wheels for {platform}.*native.*--find-links.*apt install") as error:
        project.build('dependencies = ["native"]', platform)
    assert ("piwheels" in str(error.value)) == (platform == OLD_PI)
    assert "platform_machine" not in str(error.value)


@pytest.mark.extended
def test_index_of_pip_is_used_and_its_failure_is_no_missing_wheel(project: Project, monkeypatch) -> None:
    build_wheel(project.folder / "index" / "probe", "probe", "1.0")
    (project.folder / "index" / "gone").mkdir()
    (project.folder / "index" / "gone" / "index.html").write_text('<a href="gone-1.0-py3-none-any.whl">gone</a>')
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=project.folder / "index")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.delenv("PIP_NO_INDEX")
        monkeypatch.setenv("PIP_EXTRA_INDEX_URL", "")
        monkeypatch.setenv("PIP_INDEX_URL", f"http://127.0.0.1:{server.server_port}/")
        try:
            assert wheel_names(project.build('dependencies = ["probe"]', PI), PI) == ["probe-1.0-py3-none-any"]
            with pytest.raises(StopError, match=r"(?s)could not be fetched.*404"):
                project.build('dependencies = ["gone"]', PI)
        finally:
            server.shutdown()


@pytest.mark.extended
def test_release_for_aarch64_from_the_package_index_has_arm_code(tmp_path: Path) -> None:
    release = Project(tmp_path).build('dependencies = ["markupsafe>=3"]', PI)
    [wheel] = select_wheels(release.manifest, PI)
    with zipfile.ZipFile(release.contents[wheel.digest]) as archive:
        [library] = [name for name in archive.namelist() if name.endswith(".so")]
        assert "cpython-311" in library
        assert archive.read(library)[18] == 183  # EM_AARCH64 in the ELF header


@pytest.mark.parametrize(
    ("code", "platform", "needed"),
    [
        ("type Celsius = float", PI, "3.12"),
        ("def first[T](items: list[T]) -> T: ...", PI, "3.12"),
        ("label = t'{1}'", PC, "3.14"),
        ("try: ...\nexcept KeyError, IndexError: ...", PC, "3.14"),
    ],
)
def test_syntax_that_a_targets_python_lacks_is_rejected(project, code, platform, needed):
    new_enough = Platform("aarch64", needed)
    project.build("", new_enough, Platform("aarch64", "3.15"), code=code)

    with pytest.raises(RejectError, match=rf"boiler\.py:\d: .* Python {needed} .* targets on {platform}; change"):
        project.build("", new_enough, platform, code=code)
