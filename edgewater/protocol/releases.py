"""The manifest of a release, which lists the code, extra files and wheels of one version of a deployment.

A manifest is JSON. It names each file by its SHA-256 digest and size, so a signature over the manifest's digest covers
the whole release. Readers ignore fields that they do not know, and refuse a manifest with a higher `format`.

Limits: a manifest has at most MANIFEST_BYTES_MAX. On one device, a release has at most RELEASE_BYTES_MAX and
RELEASE_FILES_MAX files, both as it is downloaded and after its wheels are unpacked.
"""

from __future__ import annotations

import hashlib
import re
from typing import Annotated, Any

import msgspec

from edgewater.errors import DecodeError, LimitError, RejectError, quote_value
from edgewater.limits import FUNCTION_VERSION_BYTES, MIB
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

MANIFEST_FORMAT = 1
MANIFEST_BYTES_MAX = 4 * MIB
RELEASE_BYTES_MAX = 512 * MIB
RELEASE_FILES_MAX = 20_000
_PATH_BYTES_MAX = 1024
_NAME_BYTES_MAX = 255
_NAME_PATTERN = r"\A[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}\Z"
_NOT_IN_A_PATH = re.compile(r"[\x00-\x1f\\\ud800-\udfff]")

Digest = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]
DeploymentName = Annotated[str, msgspec.Meta(pattern=_NAME_PATTERN)]
_Size = Annotated[int, msgspec.Meta(ge=0, le=RELEASE_BYTES_MAX)]
_Word = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9_.-]{0,32}\Z")]
_Version = Annotated[str, msgspec.Meta(pattern=r"\A([0-9]{1,4}\.[0-9]{1,4})?\Z")]


class Blob(msgspec.Struct, frozen=True):
    """The SHA-256 digest, in hexadecimal, and the size of a file's content."""

    digest: Digest
    size: _Size


class ReleaseFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """A file of a release. `path` is relative to the function file's folder; for a wheel, it is the file name."""

    path: str
    digest: Digest
    size: _Size
    executable: bool = False
    """Agents of 0.2 ignore this."""

    @property
    def blob(self) -> Blob:
        return Blob(self.digest, self.size)


class Platform(msgspec.Struct, frozen=True, omit_defaults=True):
    """The properties of a device that decide which wheels it can run.

    Example: `Platform("aarch64", "3.11", "glibc", "2.36")`. `machine` is the architecture of the Python interpreter as
    wheel tags spell it: `x86_64`, `aarch64`, `armv7l`. `libc` is `glibc` or `musl`. An unknown value is empty.
    """

    machine: _Word = ""
    python: _Version = ""
    libc: _Word = ""
    libc_version: _Version = ""

    def __str__(self) -> str:
        return f"{self.machine or 'any'}/{self.python or 'any'}"


class Build(msgspec.Struct, frozen=True):
    """The wheels for one platform. An empty field of `platform` matches any device, and `libc_version` is a minimum."""

    platform: Platform
    wheels: tuple[ReleaseFile, ...]


class Manifest(msgspec.Struct, frozen=True):
    """The content of a release.

    Attributes:
        main: The path of the function file, which is one of `files`.
        files: The function file and the files that its header includes.
        builds: The wheels for each platform. A release without dependencies has no builds and runs everywhere.
        config: The default configuration from the header. The values are JSON values.
        requirements: The dependencies as the header states them. Devices do not read this.
    """

    main: str
    files: tuple[ReleaseFile, ...]
    builds: tuple[Build, ...] = ()
    config: dict[str, Any] = {}
    requirements: tuple[str, ...] = ()
    format: int = MANIFEST_FORMAT


class _Format(msgspec.Struct):
    format: int = MANIFEST_FORMAT


def describe_blob(content: bytes) -> Blob:
    """Return the digest and size of `content`."""
    return Blob(hashlib.sha256(content).hexdigest(), len(content))


def release_version(manifest_digest: str) -> str:
    """Return the version of a release, which its rows carry as `function_version`."""
    return manifest_digest[: 2 * FUNCTION_VERSION_BYTES]


def check_deployment_name(name: str) -> str:
    """Return `name` if it is a valid deployment name. Otherwise raise RejectError."""
    if re.match(_NAME_PATTERN, name) is None:
        raise RejectError(
            f"deployment name {quote_value(name)} is not allowed; use 1 to 64 letters, digits, '_', '.', '-', "
            "and do not start with '.' or '-'"
        )
    return name


def check_relative_path(path: str) -> str:
    """Return `path` if it stays inside the folder that it is relative to. Otherwise raise RejectError."""
    names = path.split("/")
    if _NOT_IN_A_PATH.search(path) or {"", ".", ".."} & set(names):
        raise RejectError(f"the path {quote_value(path)} is not allowed in a release; use a relative path without '..'")
    if len(path.encode()) > _PATH_BYTES_MAX or any(len(name.encode()) > _NAME_BYTES_MAX for name in names):
        raise RejectError(f"the path {quote_value(path)} is too long for a release; use a shorter one")
    return path


def encode_manifest(manifest: Manifest) -> bytes:
    """Encode a manifest. Equal manifests give equal bytes. Raise RejectError if devices would refuse it."""
    data = msgspec.json.encode(manifest, order="sorted")
    decode_manifest(data)
    return data


def decode_manifest(data: bytes) -> Manifest:
    """Decode and validate a manifest. Raise RejectError if it is invalid, too large or of a newer format."""
    if len(data) > MANIFEST_BYTES_MAX:
        raise LimitError("the manifest's size in bytes", len(data), MANIFEST_BYTES_MAX, "include fewer files")

    try:
        version = msgspec.json.decode(data, type=prepare_type(_Format)).format
        if version != MANIFEST_FORMAT:
            raise DecodeError(f"the release has format {version}, this program knows {MANIFEST_FORMAT}; upgrade it")
        manifest = msgspec.json.decode(data, type=prepare_type(Manifest))
    except DECODE_ERRORS as error:
        raise DecodeError(f"not a release manifest: {error}") from None

    paths = {check_relative_path(file.path) for file in manifest.files}
    if len(paths) != len(manifest.files) or manifest.main not in paths:
        raise DecodeError(f"the manifest lists a file twice, or lacks its function file {quote_value(manifest.main)}")
    _check_totals(manifest.files)
    for build in manifest.builds:
        _check_totals(manifest.files + build.wheels)
        for wheel in build.wheels:
            check_relative_path(wheel.path)
    return manifest


def _check_totals(files: tuple[ReleaseFile, ...]) -> None:
    if len(files) > RELEASE_FILES_MAX:
        raise LimitError("the release's number of files", len(files), RELEASE_FILES_MAX, "include fewer files")
    if (size := sum(file.size for file in files)) > RELEASE_BYTES_MAX:
        raise LimitError("the release's size in bytes", size, RELEASE_BYTES_MAX, "use smaller files or packages")


def select_wheels(manifest: Manifest, platform: Platform) -> tuple[ReleaseFile, ...]:
    """Return the wheels for a device: those of the matching build for the newest C library.

    Raise RejectError if the release has dependencies and no build matches.
    """
    if not manifest.builds:
        return ()
    matching = [build for build in manifest.builds if _can_run(platform, build.platform)]
    if not matching:
        built = ", ".join(_describe_platform(build.platform) for build in manifest.builds)
        raise RejectError(
            f"the release has no wheels for {_describe_platform(platform)}, only for {built}; "
            "run `edgewater deploy` again to build it for this device too"
        )
    return max(matching, key=lambda build: _parse_version(build.platform.libc_version)).wheels


def _can_run(device: Platform, built: Platform) -> bool:
    return (
        built.machine in ("", device.machine)
        and built.python in ("", device.python)
        and built.libc in ("", device.libc)
        and _parse_version(built.libc_version) <= _parse_version(device.libc_version)
    )


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split(".") if part)


def _describe_platform(platform: Platform) -> str:
    libc = f"{platform.libc} {platform.libc_version}".strip()
    return f"{platform} ({libc})" if libc else str(platform)
