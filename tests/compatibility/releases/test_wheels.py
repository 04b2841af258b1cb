"""Test the error for a checkout that cannot build the released wheels."""

import subprocess
from pathlib import Path

from tests.support.required import MAY_SKIP, requires
from tests.support.services.released_wheels import missing_history


def git(folder: Path, *words: str) -> str:
    """Run git in `folder`, independent of the user's configuration."""
    identity = ["-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    done = subprocess.run(["git", *identity, *words], cwd=folder, capture_output=True, text=True, check=True)
    return done.stdout.strip()


def test_shallow_clone_is_told_to_fetch_the_history_and_source_archive_to_clone(tmp_path: Path) -> None:
    requires("released-wheels")
    origin, clone = tmp_path / "origin", tmp_path / "clone"
    origin.mkdir()
    assert "git clone" in missing_history(origin)
    git(origin, "init")
    for message in ("release", "today"):
        git(origin, "commit", "--allow-empty", "-m", message)
    release = git(origin, "rev-parse", "--short", "HEAD~")
    git(tmp_path, "clone", "--depth", "1", origin.as_uri(), "clone")
    assert missing_history(clone, (release,)) == f"this clone lacks release {release} (git fetch --unshallow)"
    git(clone, "fetch", "--unshallow")
    assert missing_history(clone, (release,)) == ""


def test_missing_wheels_may_not_be_skipped_where_everything_is_required() -> None:
    assert "released-wheels" not in MAY_SKIP
