"""Reading the bundle that `edgewater deploy` is given."""

import json
from pathlib import Path

import pytest

from edgewater.errors import RejectError
from edgewater.protocol.releases import Platform, describe_blob
from edgewater_server.fleet.releases.bundles import read_bundle
from tests.support.fakes.deployed_device import build_wheel

DIGEST = describe_blob(b"wheel").digest
INDEX = json.dumps({"version": "2", "machine": "aarch64", "pythons": {"3.11": {"a.whl": DIGEST}}}).encode()


def test_bundle_is_one_release_under_any_name_and_runs_only_on_its_platform(tmp_path: Path) -> None:
    for name in ("a.pyz", "b.pyz"):
        (tmp_path / name).write_bytes(build_wheel({"bundle.json": INDEX, f"wheels/{DIGEST}": b"wheel"}))
    bundle = read_bundle(tmp_path / "a.pyz")
    assert bundle.release.digest == read_bundle(tmp_path / "b.pyz").release.digest
    platforms = [Platform("aarch64", "3.11"), Platform("aarch64", "3.13"), Platform("armv7l", "3.11")]
    assert [bundle.runs_on(platform) for platform in platforms] == [True, False, False]


@pytest.mark.parametrize(
    "content",
    [
        None,
        b"print()",
        build_wheel({"__main__.py": b""}),
        build_wheel({"bundle.json": b"[]"}),
        build_wheel({"bundle.json": INDEX, f"wheels/{DIGEST}": b"other"}),
    ],
    ids=["missing", "no archive", "another program", "invalid index", "damaged wheel"],
)
def test_file_that_is_no_intact_bundle_is_rejected(tmp_path: Path, content: bytes | None) -> None:
    if content is not None:
        (tmp_path / "a.pyz").write_bytes(content)
    with pytest.raises(RejectError, match="`edgewater agent bundle` makes"):
        read_bundle(tmp_path / "a.pyz")
