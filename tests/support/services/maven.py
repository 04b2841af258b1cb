"""Fetch the archive of a server from Maven Central."""

import hashlib
import subprocess
from pathlib import Path

_FETCH_TIMEOUT_S = 600


def fetch_archive(artifact: str, sha256: str, folder: Path) -> Path:
    """Fetch only the archive, because the poms of its dependencies may name other repositories."""
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy"
    command = ["mvn", "--batch-mode", "--quiet", goal, f"-Dartifact={artifact}", f"-DoutputDirectory={folder}"]
    subprocess.run(command, cwd=folder, check=True, timeout=_FETCH_TIMEOUT_S)

    (archive,) = folder.glob("*.tar.gz")
    assert hashlib.sha256(archive.read_bytes()).hexdigest() == sha256
    return archive
