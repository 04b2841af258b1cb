"""Store the manifests and files of releases, each named by its SHA-256.

Guarantees: a file gets its name only when it is complete, matches that name and is synced. A file is deleted only if no
revision referred to it at two collections in a row, and nobody has uploaded it or asked for it for UNUSED_KEPT_S. So
neither a `deploy` that is still uploading nor a backup that has just copied the database loses a file.
"""

import asyncio
import functools
import hashlib
import os
import re
import secrets
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol.releases import MANIFEST_BYTES_MAX, RELEASE_BYTES_MAX, Blob, decode_manifest, release_version
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder

UNUSED_KEPT_S = 86_400.0
_DIGEST = re.compile(r"[0-9a-f]{64}")
_RELEASES_CACHED = 256


def check_digest(digest: str) -> str:
    """Return `digest` if it is a SHA-256 in hexadecimal. Raise RejectError otherwise."""
    if not _DIGEST.fullmatch(digest):
        raise RejectError(f"{quote_value(digest)} is not a SHA-256 digest")
    return digest


class FileStore:
    """The files in `folder`. Any method may raise OSError."""

    def __init__(self, folder: Path) -> None:
        make_folder(folder)
        self._folder = folder
        self._unreferenced: set[str] = set()
        self.list_release = functools.lru_cache(_RELEASES_CACHED)(self._list_release)
        for leftover in folder.glob("*.tmp"):
            leftover.unlink()

    async def add(self, digest: str, chunks: AsyncIterator[bytes]) -> None:
        """Store a file. Raise RejectError if it is too large or does not match `digest`."""
        path = self._folder / check_digest(digest)
        temporary = self._folder / f"{secrets.token_hex(8)}.tmp"
        checksum = hashlib.sha256()
        with open_replacement(path, Sync.FILE_AND_FOLDER, mode=0o600, temporary=temporary) as file:
            async for chunk in chunks:
                if (size := file.tell() + len(chunk)) > RELEASE_BYTES_MAX:
                    raise LimitError("the file's size in bytes", size, RELEASE_BYTES_MAX, "use smaller files")
                checksum.update(chunk)
                file.write(chunk)
            if checksum.hexdigest() != digest:
                raise RejectError(f"the uploaded file does not have the digest {digest}; did it change? Deploy again")
            # Syncing a large file takes seconds, in which devices must still be served.
            await asyncio.to_thread(os.fsync, file.fileno())

    def find_missing(self, digests: Iterable[str]) -> list[str]:
        """Return the digests whose files are absent or damaged. The others are kept for UNUSED_KEPT_S from now."""
        return [digest for digest in digests if not self._keep_if_intact(check_digest(digest))]

    def _keep_if_intact(self, digest: str) -> bool:
        try:
            os.utime(self._folder / digest)
            with (self._folder / digest).open("rb") as file:
                return hashlib.file_digest(file, "sha256").hexdigest() == digest
        except FileNotFoundError:
            return False

    def read(self, digest: str, offset: int, length: int) -> bytes:
        with (self._folder / digest).open("rb", buffering=0) as file:
            return os.pread(file.fileno(), length, offset)

    def read_manifest(self, digest: str) -> bytes:
        """Return a release's encoded manifest. Raise RejectError if it is absent, damaged or not a manifest."""
        try:
            content = self.read(check_digest(digest), 0, MANIFEST_BYTES_MAX + 1)
        except FileNotFoundError:
            content = b""
        if hashlib.sha256(content).hexdigest() != digest:
            raise RejectError(
                f"the controller lacks the manifest of version {release_version(digest)}; deploy it again"
            )
        decode_manifest(content)
        return content

    def _list_release(self, digest: str) -> dict[str, int]:
        """Return the size of a release's manifest and of each of its files, by digest."""
        content = self.read_manifest(digest)
        manifest = decode_manifest(content)
        files = (*manifest.files, *(wheel for build in manifest.builds for wheel in build.wheels))
        return {digest: len(content)} | {file.digest: file.size for file in files}

    def check_release(self, digest: str) -> Blob:
        """Return the manifest's digest and size. Raise RejectError unless all files of the release are stored."""
        sizes = self.list_release(digest)
        for name, size in sizes.items():
            path = self._folder / name
            if size and not (path.is_file() and path.stat().st_size == size):
                raise RejectError(f"the controller lacks a file of version {release_version(digest)}; deploy it again")
        return Blob(digest, sizes[digest])

    def collect(self, releases: Iterable[Blob], now_s: float) -> None:
        """Delete the files that none of `releases` needs. Raise RejectError, deleting nothing, if one is unreadable."""
        needed = {digest for release in releases for digest in self.list_release(release.digest)}
        unreferenced = {name for name in os.listdir(self._folder) if _DIGEST.fullmatch(name)} - needed
        for name in unreferenced & self._unreferenced:
            if (self._folder / name).stat().st_mtime < now_s - UNUSED_KEPT_S:
                (self._folder / name).unlink()
        self._unreferenced = unreferenced
