"""Remember which parts of the tests have passed, so that a second run does only what failed, is missing or is outdated.

An edit to a Markdown page or a test file outdates the parts that have read it.
Any other change outdates all parts, and so does a new, renamed or deleted file.
"""

import hashlib
import json
import shutil
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from tests.support.tracked_reads import is_tracked


@dataclass(frozen=True)
class Tree:
    """The digests of the project's files."""

    code: str
    """Covers all names, and the contents of everything but the tracked files."""
    tracked: dict[str, str]
    """The digest of each page and test file, by name."""


def hash_files(root: Path, files: Iterable[Path]) -> Tree:
    """Return the digests of the names and contents of `files`."""
    code = hashlib.sha256()
    tracked = {}
    for path in sorted(files):
        name = str(path.relative_to(root))
        content = hashlib.sha256(path.read_bytes())
        # Every name counts as code, because a test can list files without opening them.
        code.update(f"{name}\0".encode())
        if is_tracked(name):
            tracked[name] = content.hexdigest()
        else:
            code.update(content.digest())
    return Tree(code.hexdigest()[:16], tracked)


class Results:
    """The results of one tree and seed. Those of other trees only tell which parts to try first."""

    def __init__(self, cache: Path, tree: Tree, seed: int) -> None:
        self.folder = cache / f"{tree.code}-{seed}"
        self._tracked = tree.tracked
        self._failed = cache / "failed"

        for other in cache.glob("*-*"):
            if not other.name.startswith(tree.code):
                shutil.rmtree(other)
        self.folder.mkdir(parents=True, exist_ok=True)
        self._failed.mkdir(exist_ok=True)

    def path(self, part: str, suffix: str) -> Path:
        """Return the path of one of a part's files, such as its output."""
        return self.folder / (part.replace("/", "-").replace(" ", "-") + suffix)

    def reset_kills(self, part: str) -> Path:
        """Return an empty folder for the crash points at which the part's processes die."""
        folder = self.path(part, ".kills")
        if folder.exists():
            shutil.rmtree(folder)
        folder.mkdir()
        return folder

    def gather_kills(self, parts: Iterable[str]) -> Path:
        """Return a folder with the kills of each part's latest run. An edited test may no longer cause earlier ones."""
        folder = self.reset_kills("all parts")
        for part in parts:
            for kill in self.path(part, ".kills").glob("*"):
                (folder / kill.name).touch()
        return folder

    def forget_pass(self, part: str) -> None:
        """Make the part run again."""
        self.path(part, ".passed").unlink(missing_ok=True)

    def _failure_mark(self, part: str) -> Path:
        return self._failed / self.path(part, "").name

    def read_pass(self, part: str) -> float | None:
        """Return the seconds in which the part passed on this tree, or None if it has not."""
        path = self.path(part, ".passed")
        if not path.exists():
            return None

        result = json.loads(path.read_text("utf-8"))
        if any(self._tracked.get(name) != digest for name, digest in result["reads"].items()):
            return None
        return float(result["seconds"])

    def failed_last_time(self, part: str) -> bool:
        """Return True if the latest run of the part failed, on whichever tree."""
        return self._failure_mark(part).exists()

    def record(self, part: str, passed: bool, seconds: float) -> None:
        """Store the result of a part."""
        if passed:
            result = {"seconds": round(seconds, 1), "reads": self._find_tracked_reads(part)}
            self.path(part, ".passed").write_text(json.dumps(result), "utf-8")
            self._failure_mark(part).unlink(missing_ok=True)
        else:
            self.forget_pass(part)
            self._failure_mark(part).touch()

    def _find_tracked_reads(self, part: str) -> dict[str, str]:
        log = self.path(part, ".reads")
        if not log.exists():  # The part does not record its reads, so it may have read any file.
            return self._tracked

        paths = set(log.read_text("utf-8").splitlines())
        return {
            name: digest
            for name, digest in self._tracked.items()
            if any(Path(name).is_relative_to(path) for path in paths)
        }
