"""Fixtures and hooks for all tests: servers, seeds, deadlines and printed figures."""

import gc
import logging
import os
import random
import shutil
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from edgewater.limits import MIB
from tests.support.processes import Product
from tests.support.required import requires
from tests.support.seeds import SEED_VARIABLE, current_seed, ignore_source_constants
from tests.support.services.minio_server import Minio
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.moto_server import Moto
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt, Kafka, Services, embedded_services, real_services
from tests.support.tracked_reads import record_tracked_reads
from tests.support.wait import PATIENCE

pytest_plugins = (
    "tests.support.hangs",
    "tests.support.shared_databases",
    "tests.support.skips",
    "tests.support.timings",
)

# There is no deadline, because a shared machine pauses, and no example database, because it would carry state from
# run to run. Hypothesis's own profile for CI=true would ignore the seed.
settings.register_profile(
    "edgewater",
    deadline=None,
    database=None,
    derandomize=False,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("edgewater")
ignore_source_constants()
record_tracked_reads()

# A shell starts background jobs with SIGINT ignored, and what a test starts would inherit that and not hear Ctrl-C.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Kafka's nodes live for seconds here: Java's second compiler would take half of their processor time and pay back none.
os.environ.setdefault("JDK_JAVA_OPTIONS", "-XX:TieredStopAtLevel=1")
# Each import of NumPy would start threads that spin while they wait for work.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
# A test that forgets its dummy keys then fails on loopback, instead of asking for the machine's role.
os.environ["AWS_METADATA_ENDPOINT"] = "http://127.0.0.1:1"

# In memory, where there is room: to sync and delete their thousands of files on a disk takes longer than the tests.
_MEMORY = Path("/dev/shm")  # noqa: S108 - for folders with names of their own
if "TMPDIR" not in os.environ and _MEMORY.is_dir() and shutil.disk_usage(_MEMORY).free > 8192 * MIB:
    os.environ["TMPDIR"] = tempfile.tempdir = str(_MEMORY)

# The host's disks raise no alert and get no reserve file. A disk that a test mounts itself is measured.
_HOST_FOLDERS = (tempfile.gettempdir(), "/tmp", "/var/tmp", _MEMORY, Path(__file__).parent, "/")  # noqa: S108
os.environ["EDGEWATER_IGNORED_DISKS"] = os.pathsep.join(map(str, _HOST_FOLDERS))


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Give Hypothesis the seed of this run, before its plugin reads the option."""
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = str(current_seed())


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Keep the imported modules and collected tests out of garbage collection, where they cost a sixth of the time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_report_header() -> str:
    return f"seed: {SEED_VARIABLE}={current_seed()}"


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run a test that is marked `seeds(...)` with each of those seeds, as well as with the seed of this run."""
    if marker := metafunc.definition.get_closest_marker("seeds"):
        metafunc.parametrize("seed", [pytest.param(current_seed(), id="current"), *marker.args])


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Scale the time limit of each test by `EDGEWATER_PATIENCE`."""
    for item in items:
        own = item.get_closest_marker("timeout")
        limit_s = float(own.args[0] if own else item.config.getini("timeout"))
        item.add_marker(pytest.mark.timeout(limit_s * PATIENCE), append=False)


@pytest.fixture(autouse=True)
def _nobody_watches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable background applying in this process, so that tests can see committed but unapplied transactions.

    Subprocesses keep the normal behaviour.
    """
    if "lake" in sys.modules:  # what it exports is loaded when it is first used, which may be in the test
        commits = import_module("lake.commits")
        monkeypatch.setattr(commits, "NEAR", None)
        monkeypatch.setattr(commits, "REMOTE", None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Iterator[None]:
    """Say how to repeat a failed test."""
    report = yield
    if report.failed:
        report.sections.append(("seed", f"repeat with: {SEED_VARIABLE}={current_seed()} pytest {item.nodeid!r}"))
    return report


def _printed(report: object) -> list[str]:
    """What a passed test, or the beginning or end of its fixtures, has printed."""
    if not isinstance(report, pytest.TestReport) or not report.passed:
        return []
    # A report has what was printed before it too.
    return [
        line for name, text in report.sections if name == f"Captured stdout {report.when}" for line in text.splitlines()
    ]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print passed tests' `figure: ` lines and the totals of their `count: ` lines."""
    lines = [line for reports in terminalreporter.stats.values() for report in reports for line in _printed(report)]
    figures = dict.fromkeys(line.removeprefix("figure: ") for line in lines if line.startswith("figure: "))
    counts: Counter[str] = Counter()
    for line in lines:
        if line.startswith("count: "):
            number, _, what = line.removeprefix("count: ").partition(" ")
            counts[what] += int(number)
    if figures or counts:
        terminalreporter.section("figures")
        for figure in figures:
            terminalreporter.line(figure)
        if counts:
            terminalreporter.line("in passed tests: " + ", ".join(f"{n} {what}" for what, n in sorted(counts.items())))


@pytest.fixture
def executed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start product processes with a real `exec` instead of a fork, for tests that measure their memory."""
    monkeypatch.setattr(Product, "forked", False)


@pytest.fixture
def seed() -> int:
    """The seed of this run (see `tests.support.seeds`)."""
    return current_seed()


@pytest.fixture(autouse=True)
def _ignore_foreign_spill_folders(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep maintenance from reporting the spill folders that other tests' killed queries left in the shared TMPDIR."""
    if "lake" in sys.modules:
        monkeypatch.setattr("lake.maintenance.file_deletion.delete_leftovers", lambda: 0)


@pytest.fixture(scope="module", autouse=True)
def _close_query_processes() -> Iterator[None]:
    """End idle query processes now, rather than during a later test that counts threads or open files."""
    yield
    if pool := sys.modules.get("lake.query.confined.pool"):
        pool.query_processes.close()


@pytest.fixture(autouse=True)
def _restore_log_levels() -> Iterator[None]:
    """Undo the levels that a command sets when it runs in the test's process; they would hide a later test's logs."""
    root_level = logging.root.level
    yield
    logging.root.setLevel(root_level)
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if name.startswith("edgewater") and isinstance(logger, logging.Logger) and logger.level:
            logger.setLevel(logging.NOTSET)


@pytest.fixture(autouse=True)
def _seed_global_random() -> None:
    """Make the product's jitter and random choices repeat in tests that run it in their own process."""
    random.seed(current_seed())


@pytest.fixture
def embedded_mqtt(tmp_path: Path) -> Iterator[EmbeddedMqtt]:
    """The embedded MQTT broker, fresh."""
    with EmbeddedMqtt(tmp_path / "run") as server:
        yield server


@pytest.fixture
def mosquitto(tmp_path: Path) -> Iterator[Mosquitto]:
    """A real Mosquitto, fresh."""
    requires("mosquitto")
    with Mosquitto(tmp_path / "mosquitto") as server:
        yield server


@pytest.fixture
def embedded_log(tmp_path: Path) -> Iterator[EmbeddedLog]:
    """The embedded log, fresh."""
    with EmbeddedLog(tmp_path / "log", tmp_path / "run") as server:
        yield server


@pytest.fixture
def kafka(tmp_path: Path) -> Iterator[Kafka]:
    """One node of real Kafka, fresh; about four seconds. Where a topic of one's own is enough use `kafka_session`."""
    requires("kafka")
    with Kafka(tmp_path / "kafka", tmp_path / "run") as server:
        yield server


@pytest.fixture(scope="session")
def moto(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Moto]:
    """An object store shared by the run, about three seconds: make a bucket of your own in it."""
    requires("moto")
    # Small pages, so that every list has more than one.
    with Moto(tmp_path_factory.mktemp("moto"), names_a_page=5) as server:
        yield server


@pytest.fixture(scope="session")
def minio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Minio]:
    """A real S3 server shared by the run, which checks keys: make a bucket of your own in it."""
    requires("minio")
    with Minio(tmp_path_factory.mktemp("minio")) as server:
        yield server


@pytest.fixture(scope="session")
def kafka_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kafka]:
    """One node of real Kafka shared by the run: use topics and groups with names of your own, never kill it."""
    requires("kafka")
    directory = tmp_path_factory.mktemp("kafka-session")
    with Kafka(directory / "kafka", directory / "run") as server:
        yield server


@pytest.fixture(params=["embedded", "real"])
def services(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Services]:
    """A fresh broker and log, once embedded and once real: the test runs on both."""
    start = embedded_services if request.param == "embedded" else real_services
    with start(tmp_path) as found:
        yield found
