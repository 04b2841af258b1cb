"""Run git without the settings of the user or the machine."""

import os
import subprocess
from pathlib import Path

from tests.support.required import requires

_ENVIRONMENT = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}


def git(folder: Path, *arguments: str | Path) -> str:
    """Run git in `folder`, and return its output."""
    requires("git")
    command = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.org", *map(str, arguments)]
    # With this usual umask, only their owner can write the files of a clone.
    return subprocess.run(
        command, cwd=folder, env=_ENVIRONMENT, umask=0o022, check=True, stdout=subprocess.PIPE, text=True
    ).stdout


def stage_everything(folder: Path) -> list[str]:
    """Run `git init` and `git add .` in `folder`, and return the staged paths."""
    git(folder, "init", "--quiet")
    git(folder, "add", ".")
    return git(folder, "ls-files").splitlines()
