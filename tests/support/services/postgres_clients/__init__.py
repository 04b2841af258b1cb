"""Find the PostgreSQL clients that are not Python packages: psql, the ODBC driver and the JDBC driver.

The JDBC driver is downloaded from Maven Central into the cache, as pinned in pom.xml.
"""

import hashlib
import importlib
import shutil
import subprocess
from pathlib import Path

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.compilers import missing_jdk
from tests.support.services.old_clients import fetch_once

__all__ = ["ODBC_DRIVER", "jdbc_class_path", "missing_jdbc", "missing_odbc", "missing_psql"]

ODBC_DRIVER = "PostgreSQL Unicode"
_POM = Path(__file__).with_name("pom.xml")


def jdbc_class_path() -> str:
    """Return the class path of the JDBC driver. Raise OSError if the download fails."""

    def command(output_dir: Path) -> list[str | Path]:
        repository = f"-Dmaven.repo.local={cache_dir() / 'old-clients-repository'}"
        options = ["--batch-mode", "--quiet", "--strict-checksums", repository]
        return ["mvn", *options, "--file", _POM, f"-DoutputDirectory={output_dir}", "dependency:copy-dependencies"]

    digest = hashlib.sha256(_POM.read_bytes()).hexdigest()
    return str(fetch_once(cache_dir() / f"postgres-jdbc-{digest[:12]}", command) / "*")


def missing_jdbc() -> str:
    """Return why the JDBC driver cannot be used, or an empty string if it can."""
    if missing := missing_jdk():
        return missing
    if shutil.which("mvn") is None:
        return "Maven, which fetches the JDBC driver, is missing (apt-get install maven)"
    try:
        jdbc_class_path()
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"the JDBC driver could not be fetched from Maven Central (connect to it and run it again): {error}"
    return ""


def missing_odbc() -> str:
    """Return why the ODBC driver cannot be used, or an empty string if it can."""
    missing = "the ODBC driver is missing (apt-get install unixodbc odbc-postgresql)"
    try:
        pyodbc = importlib.import_module("pyodbc")
    except ImportError:
        # pyodbc is installed with the other packages, but cannot be loaded without unixODBC.
        return missing
    return "" if ODBC_DRIVER in pyodbc.drivers() else missing


def missing_psql() -> str:
    """Return why psql cannot be used, or an empty string if it can."""
    return "" if shutil.which("psql") else "psql is missing (apt-get install postgresql-client)"
