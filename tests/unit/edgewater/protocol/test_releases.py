"""The release manifest, and the choice of wheels for a device."""

from typing import Any

import msgspec
import pytest

from edgewater.errors import RejectError
from edgewater.protocol.releases import (
    RELEASE_BYTES_MAX,
    Build,
    Manifest,
    Platform,
    ReleaseFile,
    decode_manifest,
    encode_manifest,
    select_wheels,
)

FILE = {"path": "a.py", "digest": "0" * 64, "size": 1}


def test_manifest_has_fixed_bytes_and_ignores_later_fields() -> None:
    manifest = Manifest("a.py", (ReleaseFile("a.py", "0" * 64, 1),), config={"b": 1, "a": 2})
    data = b'{"builds":[],"config":{"a":2,"b":1},"files":[{"digest":"%s","path":"a.py","size":1}],' % (b"0" * 64)
    data += b'"format":1,"main":"a.py","requirements":[]}'
    assert encode_manifest(manifest) == data
    assert decode_manifest(b'{"later":[1],' + data[1:]) == manifest


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"format": 2, "files": "changed"}, "has format 2, this program knows 1"),
        ({"main": "b.py"}, "lacks its function file"),
        ({"files": [FILE, FILE]}, "lists a file twice"),
        ({"files": [FILE, FILE | {"path": "../b"}]}, "is not allowed in a release"),
        ({"files": [FILE, FILE | {"path": "/b"}]}, "is not allowed in a release"),
        ({"files": [FILE, FILE | {"path": "b" * 256}]}, "is too long"),
        ({"files": [FILE | {"digest": "../" + "0" * 61}]}, "not a release manifest"),
        ({"builds": [{"platform": {}, "wheels": [FILE | {"size": RELEASE_BYTES_MAX}]}]}, "exceeds its limit"),
    ],
)
def test_invalid_manifest_is_refused(fields: dict[str, Any], reason: str) -> None:
    with pytest.raises(RejectError, match=reason):
        decode_manifest(msgspec.json.encode({"main": "a.py", "files": [FILE]} | fields))


def test_device_gets_the_build_for_the_newest_c_library_that_it_has() -> None:
    builds = tuple(
        Build(Platform("aarch64", "3.11", "glibc", version), (ReleaseFile(version, "0" * 64, 1),))
        for version in ("2.5", "2.28", "2.39")
    )
    manifest = Manifest("a.py", (), builds)
    assert select_wheels(manifest, Platform("aarch64", "3.11", "glibc", "2.36"))[0].path == "2.28"
    for other in (
        ("armv7l", "3.11", "glibc", "2.36"),
        ("aarch64", "3.13", "glibc", "2.36"),
        ("aarch64", "3.11", "musl", "9.9"),
    ):
        with pytest.raises(RejectError, match="has no wheels for"):
            select_wheels(manifest, Platform(*other))
