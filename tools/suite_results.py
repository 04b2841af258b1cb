"""Remember which parts of the tests have passed, so that a second run does only what failed or is missing."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Iterable
from pathlib import Path


def hash_files(root: Path, files: Iterable[Path]) -> str:
    """Return a digest of the names and contents of `files`."""
    digest = hashlib.sha256()
    for path in sorted(files):
        digest.update(f"{path.relative_to(root)}\0".encode())
        digest.update(hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:16]


class Results:
    """The results of one tree and seed. Those of other trees only tell which parts to try first."""

    def __init__(self, cache: Path, tree: str, seed: int) -> None:
        self.folder = cache / f"{tree}-{seed}"
        self.kills = self.folder / "kills"
        self._failed = cache / "failed"
        for other in cache.glob("*-*"):
            if not other.name.startswith(tree):
                shutil.rmtree(other)
        self.kills.mkdir(parents=True, exist_ok=True)
        self._failed.mkdir(exist_ok=True)

    def path(self, part: str, suffix: str) -> Path:
        """Return the path of one of a part's files, such as its output."""
        return self.folder / (part.replace("/", "-").replace(" ", "-") + suffix)

    def _failure_mark(self, part: str) -> Path:
        return self._failed / self.path(part, "").name

    def read_pass(self, part: str) -> float | None:
        """Return the seconds in which the part passed on this tree, or None if it has not."""
        path = self.path(part, ".passed")
        return float(path.read_text("utf-8")) if path.exists() else None

    def failed_last_time(self, part: str) -> bool:
        """Return True if the latest run of the part failed, on whichever tree."""
        return self._failure_mark(part).exists()

    def record(self, part: str, passed: bool, seconds: float) -> None:
        """Store the result of a part."""
        if passed:
            self.path(part, ".passed").write_text(f"{seconds:.1f}", "utf-8")
            self._failure_mark(part).unlink(missing_ok=True)
        else:
            self._failure_mark(part).touch()
