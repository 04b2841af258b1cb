"""Create a Java class-data sharing (AppCDS) archive for Kafka, which halves a node's startup work.

Startup is most of the recovery time when several nodes die. Without an archive, a node just starts more slowly.

The archive is created once per Kafka and Java version, by starting and stopping one node in a temporary folder. It is
cached next to the jars. Java ignores an archive that does not match its version and class path.
"""

import hashlib
import logging
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from edgewater.errors import StopError

from .jars import KAFKA_VERSION, cache_dir, java_version_text

_log = logging.getLogger(__name__)


def java_options_to_use_archive(archive: Path | None) -> list[str]:
    """Return the Java options that load `archive`, or [] for None."""
    return [] if archive is None else ["-Xshare:auto", f"-XX:SharedArchiveFile={archive}"]


def java_options_to_write_archive(archive: Path) -> list[str]:
    """Return the Java options that make a process write `archive` when it exits."""
    return [f"-XX:ArchiveClassesAtExit={archive}"]


def ensure_class_archive(java: str, train: Callable[[Path, Path], None]) -> Path | None:
    """Return the archive for this `java`, creating it if needed. If that fails, log a warning and return None.

    `train(directory, archive)` is called only if there is no archive yet. It must start a node in the empty `directory`
    with the options that write `archive`, and shut it down cleanly. It may raise OSError or StopError.
    """
    digest = hashlib.sha256(java_version_text(java).encode()).hexdigest()[:12]
    path = cache_dir() / f"kafka-{KAFKA_VERSION}-java-{digest}.jsa"
    if path.exists():
        return path
    _log.info("preparing %s, with which Kafka starts in half the time (about 20 s, once)", path)
    try:
        with tempfile.TemporaryDirectory(prefix="kafka-", dir=path.parent) as folder:
            new_archive = Path(folder, "classes.jsa")
            train(Path(folder, "cluster"), new_archive)
            os.replace(new_archive, path)
    except (OSError, StopError) as error:
        _log.warning("Kafka starts without its class archive, so more slowly: %s", error)
        return None
    return path
