"""Download Apache Kafka's jars from Maven Central, as pinned in pom.xml, and cache them. Also locate Java.

Guarantees: the jars are downloaded into a temporary folder and renamed into place, so a failed download leaves nothing
that looks complete. They must first match jars.sha256, because Maven verifies them only against checksums from the same
server.

Limits: each Kafka version takes about 45 MB. A download times out after FETCH_TIMEOUT_S.
"""

import functools
import hashlib
import logging
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from edgewater.errors import RetryError, StopError

KAFKA_VERSION = "4.4.0"
"""The newest release on Maven Central at the time of pinning. A test checks that pom.xml names the same version."""
JAVA_VERSION_MIN = 17
"""The oldest Java that Kafka itself accepts."""
FETCH_TIMEOUT_S = 600.0

_log = logging.getLogger(__name__)
_POM = Path(__file__).with_name("pom.xml")
_CHECKSUMS_FILE = Path(__file__).with_name("jars.sha256")
"""The jars' checksums. After changing pom.xml, regenerate the file with `sha256sum *.jar` in the jars' folder.

It does not cover Maven itself, its plugins or the jars that tests use.
"""


def cache_dir() -> Path:
    """Return the download cache: $EDGEWATER_CACHE_DIR, else $XDG_CACHE_HOME/edgewater, else ~/.cache/edgewater."""
    configured = os.environ.get("EDGEWATER_CACHE_DIR")
    if configured:
        return Path(configured)
    base = os.environ.get("XDG_CACHE_HOME")
    return (Path(base) if base else Path.home() / ".cache") / "edgewater"


def jars_dir() -> Path:
    """Return the folder of this version's jars. It exists only once all of them have been downloaded."""
    return cache_dir() / f"kafka-{KAFKA_VERSION}"


def java_command() -> str | None:
    """Return the path of a Java 17 or newer, searching $JAVA_HOME and then PATH, or None if there is none."""
    home = os.environ.get("JAVA_HOME")
    candidates = [str(Path(home, "bin", "java"))] if home else []
    for candidate in [*candidates, "java"]:
        path = shutil.which(candidate)
        if path is not None and java_version(path) >= JAVA_VERSION_MIN:
            return path
    return None


@functools.cache
def java_version_text(java: str) -> str:
    """Return the output of `java -version`, which has the version, vendor and build."""
    # Java would also print any options in this variable.
    environment = {name: value for name, value in os.environ.items() if name != "JDK_JAVA_OPTIONS"}
    result = subprocess.run(
        [java, "-version"],
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return result.stderr


def java_version(java: str) -> int:
    """Return the major version that `java -version` reports, or 0 if it reports none."""
    match = re.search(r'version "(\d+)', java_version_text(java))
    return int(match.group(1)) if match else 0


def java_options_to_allow_native_access(java: str) -> list[str]:
    """Return the options without which Java 24 and newer warn about Kafka's native codecs and memory-mapped indexes."""
    if java_version(java) < 24:
        return []
    # With --enable-native-access instead, Java 25 logs errors when it loads the class-data archive.
    return ["--illegal-native-access=allow", "--sun-misc-unsafe-memory-access=allow"]


def missing_prerequisites() -> list[str]:
    """Return the programs that this machine lacks to run Kafka, each with the command that installs it."""
    missing = []
    if java_command() is None:
        missing.append(f"Java {JAVA_VERSION_MIN} or newer (apt-get install default-jre-headless)")
    if not jars_dir().is_dir() and shutil.which("mvn") is None:
        missing.append("Maven, which fetches Kafka's jars (apt-get install maven)")
    return missing


def class_path() -> str:
    """Return the Java class path of Kafka's jars, downloading them if necessary."""
    return str(fetch_jars() / "*")


def fetch_jars() -> Path:
    """Return the folder of jars, downloading them if necessary.

    Raises:
        StopError: Maven is missing, or the jars do not match the pinned checksums.
        RetryError: Maven Central did not respond or sent a damaged file.
    """
    target = jars_dir()
    if target.is_dir():
        return target
    if shutil.which("mvn") is None:
        raise StopError("Maven (mvn), which fetches Kafka's jars, is missing; apt-get install maven")
    target.parent.mkdir(parents=True, exist_ok=True)
    _log.info("fetching Kafka %s into %s (about 45 MB, once)", KAFKA_VERSION, target)
    with tempfile.TemporaryDirectory(prefix="kafka-", dir=target.parent) as folder:
        _run_maven(Path(folder))
        verify_checksums(Path(folder, "jars"), _CHECKSUMS_FILE.read_text("utf-8"))
        # Another process may have finished first. Both copies are identical.
        if not target.is_dir():
            try:
                Path(folder, "jars").rename(target)
            except OSError:
                if not target.is_dir():
                    raise
    return target


def verify_checksums(folder: Path, sums: str) -> None:
    """Raise StopError if a jar in `folder` is missing, is not listed in `sums` or has a different checksum."""
    expected = {name: digest for digest, name in (line.split() for line in sums.splitlines())}
    actual = {}
    for path in folder.iterdir():
        with path.open("rb") as file:
            actual[path.name] = hashlib.file_digest(file, "sha256").hexdigest()
    wrong = sorted(name for name in {*expected, *actual} if expected.get(name) != actual.get(name))
    if wrong:
        raise StopError(
            f"what Maven fetched is not what was pinned: {', '.join(wrong[:5])}{' ...' if len(wrong) > 5 else ''}; "
            "none of it is used. Try again; if this persists, Maven's repository serves different files: please "
            "report it"
        )


def _run_maven(folder: Path) -> None:
    """Download the jars into `folder`/jars, using a temporary local Maven repository inside `folder`."""
    command = [
        "mvn",
        "--batch-mode",
        "--quiet",
        "--strict-checksums",
        "--file",
        str(_POM),
        f"-Dmaven.repo.local={folder / 'repository'}",
        f"-DoutputDirectory={folder / 'jars'}",
        "dependency:copy-dependencies",
    ]
    try:
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=FETCH_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise RetryError(f"Maven did not fetch Kafka's jars within {FETCH_TIMEOUT_S:.0f} s; try again") from None
    if result.returncode != 0:
        last = "\n".join((result.stdout + result.stderr).strip().splitlines()[-15:])
        raise RetryError(f"Maven could not fetch Kafka's jars (status {result.returncode}); try again:\n{last}")
