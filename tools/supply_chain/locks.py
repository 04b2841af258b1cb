"""Check that every download is pinned: Python packages by hash and Maven artifacts by exact version.

`complete` has uv resolve pyproject.toml again, preferring the locked versions. The result differs from the lock only if
a requirement is missing, obsolete or out of range. The lock file is not modified. The timeout is RESOLVE_TIMEOUT_S.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

from .verdicts import Verdict

RESOLVE_TIMEOUT_S = 120.0
LISTS = ("requirements/*.txt", "tests/compatibility/kafka/old-clients/*.txt", "tests/support/services/spark*/*.txt")
POMS = (
    "edgewater_server/brokers/kafka/pom.xml",
    "tests/compatibility/kafka/java/pom.xml",
    "tests/support/services/*/pom.xml",
)
_BLOCK = re.compile(r"^([A-Za-z0-9].*?)(?=^\S|\Z)", re.MULTILINE | re.DOTALL)
_OPTIONS = ("--all-extras", "--group", "dev", "--universal", "--python-version", "3.14", "--generate-hashes")


def _requirements(text: str) -> set[str]:
    """Return the first line of each requirement, which has its name, version and marker."""
    return {block.partition("\n")[0].rstrip(" \\") for block in _BLOCK.findall(text)}


def complete(root: Path, lock: Path) -> Verdict:
    """Check that `lock` matches the requirements of `pyproject.toml` in `root`."""
    with tempfile.TemporaryDirectory(prefix="edgewater-lock-") as folder:
        again = Path(folder, "dev.txt")
        again.write_bytes(lock.read_bytes())
        # Whom the machine trusts, as pip does: a company's proxy may stand before the index.
        uv = [sys.executable, "-m", "uv", "--quiet", "--system-certs"]
        done = subprocess.run(
            [*uv, "pip", "compile", "pyproject.toml", *_OPTIONS, "--output-file", str(again)],
            cwd=root,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=RESOLVE_TIMEOUT_S,
            check=False,
        )
        if done.returncode != 0:
            return Verdict(False, ("uv cannot resolve pyproject.toml:", *done.stderr.strip().splitlines()))
        old, new = _requirements(lock.read_text("utf-8")), _requirements(again.read_text("utf-8"))
    if old == new:
        return Verdict(True, (f"{lock.name} is what pyproject.toml asks for: {len(old)} packages",))
    lines = [f"{lock.name} is not what pyproject.toml asks for (- locked, + wanted); run `make lock`"]
    return Verdict(
        False, (*lines, *(f"- {one}" for one in sorted(old - new)), *(f"+ {one}" for one in sorted(new - old)))
    )


def unhashed(text: str) -> list[str]:
    """Return the requirements that lack an exact version or a SHA-256 hash."""
    return [
        block.partition("\n")[0]
        for block in _BLOCK.findall(text)
        if "--hash=sha256:" not in block or not re.match(r"[\w.\[\],-]+==[\w.!+]+(\s|$)", block)
    ]


def loose_versions(pom: str) -> list[str]:
    """Return a pom's versions that are not reproducible: ranges, LATEST, RELEASE and snapshots."""
    return [
        version
        for version in re.findall(r"<version>([^<]*)</version>", pom)
        if re.search(r"[\[\](),]|LATEST|RELEASE|SNAPSHOT", version)
    ]


def pinned(root: Path) -> Verdict:
    """Check that every requirements file and pom pins exactly what is downloaded."""
    lists = _found(root, LISTS)
    wrong = [f"{path.relative_to(root)}: {one}" for path in lists for one in unhashed(path.read_text("utf-8"))]
    poms = _found(root, POMS)
    wrong += [f"{path.relative_to(root)}: {one}" for path in poms for one in loose_versions(path.read_text("utf-8"))]
    if wrong:
        return Verdict(False, ("not pinned, or without a hash:", *wrong))
    return Verdict(True, (f"{len(lists)} lists of Python packages pinned with hashes, {len(poms)} poms with versions",))


def _found(root: Path, patterns: Iterable[str]) -> list[Path]:
    found = {pattern: sorted(root.glob(pattern)) for pattern in patterns}
    missing = [pattern for pattern, paths in found.items() if not paths]
    if missing:
        raise FileNotFoundError(f"nothing matches {', '.join(missing)}; mend the patterns in {Path(__file__).name}")
    return [path for paths in found.values() for path in paths]
