"""Build the wheel of each release from the git history, without a network, and cache it."""

import functools
import io
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.processes import ROOT

RELEASES_FOLDER = ROOT / "tests" / "compatibility" / "releases"
RELEASES = tuple(sorted(path.parent.name for path in RELEASES_FOLDER.glob("*/expected.json")))
"""The commit of each release, which is also the name of its folder in tests/compatibility/releases."""
LATEST_RELEASE = "12f93add"
"""The one release whose programs must keep working, and whose services may run beside today's."""
WITHOUT_DEPLOYMENTS = ("7cdfd8e", "b4a9e3b")
WITHOUT_REMOTE_UPGRADES = (*WITHOUT_DEPLOYMENTS, "ce631682")


def _run(*command: str | Path, cwd: Path) -> bytes:
    result = subprocess.run(command, cwd=cwd, capture_output=True, check=False)
    if result.returncode != 0:
        raise RuntimeError(f"`{' '.join(map(str, command))}` failed: {result.stderr.decode(errors='replace').strip()}")
    return result.stdout


def missing_history(root: Path = ROOT, commits: tuple[str, ...] = RELEASES) -> str:
    """Return why the releases cannot be built from the checkout at `root` and what helps, or an empty string."""
    if shutil.which("git") is None:
        return "git is missing (apt-get install git)"
    if not (root / ".git").exists():
        return "this copy has no git history to build the releases from (run the tests in a `git clone`)"
    try:
        is_shallow = _run("git", "rev-parse", "--is-shallow-repository", cwd=root).strip() == b"true"
    except RuntimeError as error:
        return str(error)
    for commit in commits:
        command = ["git", "cat-file", "-e", f"{commit}^{{commit}}"]
        if subprocess.run(command, cwd=root, capture_output=True, check=False).returncode != 0:
            return f"this clone lacks release {commit} (git fetch {'--unshallow' if is_shallow else 'origin'})"
    return ""


def export_source(commit: str, target: Path) -> Path:
    """Write the files of `commit` into the folder `target`, and return that folder."""
    with zipfile.ZipFile(io.BytesIO(_run("git", "archive", "--format=zip", "-0", commit, cwd=ROOT))) as archive:
        archive.extractall(target)
    return target


@functools.cache
def released_wheel(commit: str) -> Path:
    """Return the wheel of a release, building it on first use. Tests call `requires("released-wheels")` first."""
    full_hash = _run("git", "rev-parse", "--verify", f"{commit}^{{commit}}", cwd=ROOT).decode().strip()
    folder = cache_dir() / "released" / full_hash
    if not any(folder.glob("*.whl")):
        folder.mkdir(parents=True, exist_ok=True)
        # The wheel is renamed into place, so an interrupted or concurrent build never leaves a partial one.
        with tempfile.TemporaryDirectory(dir=folder) as work:
            source = export_source(full_hash, Path(work))
            _run(sys.executable, "-m", "hatchling", "build", "--target", "wheel", cwd=source)
            (built,) = source.glob("dist/*.whl")
            built.replace(folder / built.name)
    (wheel,) = folder.glob("*.whl")
    return wheel


@functools.cache
def unpacked_release(commit: str) -> Path:
    """Return a cached folder with the release's packages, for PYTHONPATH. Python keeps their bytecode there."""
    wheel = released_wheel(commit)
    target = wheel.parent / "packages"
    if not target.is_dir():
        with tempfile.TemporaryDirectory(dir=wheel.parent) as work, zipfile.ZipFile(wheel) as archive:
            archive.extractall(Path(work, "packages"))
            try:
                Path(work, "packages").rename(target)
            except OSError:
                if not target.is_dir():  # Otherwise another process was faster.
                    raise
    return target
