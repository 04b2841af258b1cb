"""Turn a bundle of `edgewater agent bundle` into a release, whose only file is that bundle."""

import zipfile
import zlib
from dataclasses import dataclass
from pathlib import Path

import msgspec

from edgewater.errors import LimitError, RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.releases import (
    RELEASE_BYTES_MAX,
    Manifest,
    Platform,
    ReleaseFile,
    describe_blob,
    encode_manifest,
)

from .build import Release

_FILE_NAME = "agent.pyz"
"""The name is fixed, so that a renamed bundle is the same release."""


class _Contents(msgspec.Struct):
    """The bundle's `bundle.json`. `pythons` has the digest of each wheel for each Python version."""

    version: str
    machine: str
    pythons: dict[str, dict[str, str]]


@dataclass(frozen=True, slots=True)
class Bundle:
    """A bundle whose wheels are intact."""

    version: str
    machine: str
    pythons: tuple[str, ...]
    release: Release

    def runs_on(self, platform: Platform) -> bool:
        return platform.machine == self.machine and platform.python in self.pythons


def read_bundle(path: Path) -> Bundle:
    """Read and check a bundle, without running any of it. Raise RejectError if it is none, or is damaged."""
    try:
        if (size := path.stat().st_size) > RELEASE_BYTES_MAX:
            raise LimitError(f"the size of {path} in bytes", size, RELEASE_BYTES_MAX, "give a bundle of the agent")
        with zipfile.ZipFile(path) as archive:
            contents = msgspec.json.decode(archive.read("bundle.json"), type=prepare_type(_Contents))
            for name, digest in (item for wheels in contents.pythons.values() for item in wheels.items()):
                if describe_blob(archive.read(f"wheels/{digest}")).digest != digest:
                    raise zipfile.BadZipFile(f"{name} has the wrong checksum")
        blob = describe_blob(path.read_bytes())
    except OSError as error:
        raise RejectError(f"cannot read {path}: {error.strerror}; `edgewater agent bundle` makes a bundle") from None
    except (zipfile.BadZipFile, zlib.error, KeyError, *DECODE_ERRORS) as error:
        raise RejectError(
            f"{path} is not a bundle, or is damaged ({error}); `edgewater agent bundle` makes one"
        ) from None
    manifest = Manifest(_FILE_NAME, (ReleaseFile(_FILE_NAME, blob.digest, blob.size),))
    encoded = encode_manifest(manifest)
    digest = describe_blob(encoded).digest
    release = Release(manifest, digest, {blob.digest: path, digest: encoded})
    return Bundle(contents.version, contents.machine, tuple(contents.pythons), release)
