"""The archive of Kafka's loaded classes (Java's application class-data sharing), which halves the work of a start,
and that is most of the time to recovery when several nodes die.

Made once for each Kafka and Java by one node in a temporary folder that starts and ends; kept beside the jars. Java
checks by itself that an archive fits its version and class path, and does without where it does not.

A node without an archive only starts more slowly.
"""

from __future__ import annotations

import hashlib
import logging
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from edgewater.errors import StopError

from .jars import KAFKA_VERSION, cache_dir, java_version_text

__all__ = ["class_archive", "shared_options", "training_options"]

_log = logging.getLogger(__name__)


def shared_options(archive: Path | None) -> list[str]:
    """Java's options for a start with this archive."""
    return [] if archive is None else ["-Xshare:auto", f"-XX:SharedArchiveFile={archive}"]


def training_options(archive: Path) -> list[str]:
    """Java's options for a process that writes the archive when it ends."""
    return [f"-XX:ArchiveClassesAtExit={archive}"]


def class_archive(java: str, train: Callable[[Path, Path], None]) -> Path | None:
    """The archive for this `java`; None where it cannot be made, which is logged.

    `train(directory, archive)` runs a node in an empty directory with `training_options(archive)` to its orderly end;
    called only when there is no archive yet. OSError and StopError of it are no reason not to start.
    """
    digest = hashlib.sha256(java_version_text(java).encode()).hexdigest()[:12]
    path = cache_dir() / f"kafka-{KAFKA_VERSION}-java-{digest}.jsa"
    if path.exists():
        return path
    _log.info("preparing %s, with which Kafka starts in half the time (about 20 s, once)", path)
    try:
        with tempfile.TemporaryDirectory(prefix="kafka-", dir=path.parent) as folder:
            made = Path(folder, "classes.jsa")
            train(Path(folder, "cluster"), made)
            os.replace(made, path)
    except (OSError, StopError) as error:
        _log.warning("Kafka starts without its class archive, so more slowly: %s", error)
        return None
    return path
