"""Unpacking wheels, including malformed ones."""

import os
import stat
import struct
import zipfile
from pathlib import Path

import pytest

from edge_agent.deployments.wheels import unpack_wheels
from edgewater.errors import RejectError
from edgewater.protocol.releases import RELEASE_BYTES_MAX
from tests.support.fakes.deployed_device import build_wheel


def unpack(tmp_path: Path, *contents: bytes) -> dict[str, bytes]:
    wheels = [tmp_path / f"{number}.whl" for number in range(len(contents))]
    for wheel, content in zip(wheels, contents, strict=True):
        wheel.write_bytes(content)
    target = tmp_path / "target"
    unpack_wheels(wheels, target)
    return {str(path.relative_to(target)): path.read_bytes() for path in target.rglob("*") if path.is_file()}


def declare_size(wheel: bytes, size: int) -> bytes:
    """Change the unpacked size of the last member in the archive's directory."""
    at = wheel.rindex(b"PK\x01\x02") + 24
    return wheel[:at] + struct.pack("<I", size) + wheel[at + 4 :]


def test_libraries_in_a_data_folder_are_merged_and_headers_are_left_out(tmp_path: Path) -> None:
    members = ("a/", "a/b.data/c", "a-1.data/purelib/a/p.py", "a-1.data/platlib/q.so", "a-1.data/headers/a.h")
    assert unpack(tmp_path, build_wheel(dict.fromkeys(members, b"")), build_wheel({"a/z.py": b"z"})) == {
        "a/b.data/c": b"",
        "a/p.py": b"",
        "q.so": b"",
        "a/z.py": b"z",
    }


@pytest.mark.parametrize(
    "path", ["../a", "a/../../b", "{}/a", "..\\a", "a-1.data/purelib/../../a", "a-1.data/purelib//a"]
)
def test_path_that_could_leave_the_folder_is_refused_before_anything_is_written(tmp_path: Path, path: str) -> None:
    with pytest.raises(RejectError, match=r"1\.whl is not a valid wheel: the path"):
        unpack(tmp_path, build_wheel({"fine.py": b""}), build_wheel({path.format(tmp_path): b""}))
    assert sorted(os.listdir(tmp_path)) == ["0.whl", "1.whl"]


def test_link_becomes_a_plain_file_and_only_the_executable_bit_is_kept(tmp_path: Path) -> None:
    wheel = tmp_path / "a.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for name, mode in (("link", stat.S_IFLNK | 0o644), ("tool", stat.S_IFREG | 0o6777)):
            member = zipfile.ZipInfo(name)
            member.external_attr = mode << 16
            archive.writestr(member, "..")
    unpack_wheels([wheel], tmp_path / "target")
    assert stat.S_ISREG((tmp_path / "target/link").lstat().st_mode)
    assert stat.S_IMODE((tmp_path / "target/tool").stat().st_mode) == 0o755


def test_limits_apply_to_all_wheels_together(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    half = declare_size(build_wheel({"a": b"a"}), RELEASE_BYTES_MAX // 2 + 1)
    with pytest.raises(RejectError, match="unpacked size in bytes of 536870914 exceeds its limit of 536870912"):
        unpack(tmp_path, half, half)
    monkeypatch.setattr("edge_agent.deployments.wheels.RELEASE_FILES_MAX", 1)
    with pytest.raises(RejectError, match="number of files of 2 exceeds"):
        unpack(tmp_path, build_wheel({"a": b""}), build_wheel({"b": b""}))
    assert not (tmp_path / "target").exists()


def test_member_that_is_larger_than_it_declares_is_not_written_in_full(tmp_path: Path) -> None:
    with pytest.raises(RejectError, match="Bad CRC-32"):
        unpack(tmp_path, declare_size(build_wheel({"a": bytes(1_000_000)}), 10))
    assert (tmp_path / "target/a").stat().st_size <= 10


@pytest.mark.parametrize(
    ("wheel", "reason"),
    [
        (build_wheel({"a": b"", "a/b": b""}), "one path for a file and a folder"),
        (build_wheel({"a": b""}, zipfile.ZIP_BZIP2), "a method other than deflate"),
    ],
    ids=["collision", "bzip2"],
)
def test_unusable_archive_is_refused(tmp_path: Path, wheel: bytes, reason: str) -> None:
    with pytest.raises(RejectError, match=reason):
        unpack(tmp_path, wheel)
