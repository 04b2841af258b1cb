"""Private names of libraries are used only in adapter modules, still exist, and are covered by a tight version bound.

Ruff's SLF001 finds private names of other objects. It allows those of `self` and `super()` and any override, so the
tests here compare each subclass with its library's source.
"""

import ast
import functools
import importlib
import importlib.metadata
import inspect
import pkgutil
import sys
import tomllib
from collections import defaultdict

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from tests.repository.sources import PACKAGES, ROOT, list_imports, module_name, parse_file, python_files, relative

INHERITED_NAMES = {
    "edgewater/tls/paho_adapter.py": {
        "_create_socket",
        "_create_socket_connection",
        "_in_packet",
        "_last_msg_out",
        "_max_inflight_messages",
        "_out_messages",
        "_packet_queue",
        "_ping_t",
        "_send_pingreq",
        "_sock_recv",
        "_sock_send",
        "_ssl_wrap_socket",
    },
    "stream_jobs/worker/consuming/faust_source.py": {
        "_commit",
        "_create_directories",
        "_create_worker_consumer",
        "_drain_messages",
        "_ensure_consumer",
        "_new_consumer_thread",
        "_thread",
        "_wait_next_records",
    },
}
"""For each adapter, the private names of a library's classes that its subclasses use or override."""

KAFKA_PYTHON_ADAPTER = "stream_jobs/kafka/client/kafka_python_internals.py"
KAFKA_PYTHON_NAMES = {
    "kafka:KafkaConsumer": {"_coordinator", "_fetcher"},
    "kafka:KafkaProducer": {"_accumulator", "_metadata", "_sender"},
    "kafka.consumer.fetcher:Fetcher.PartitionRecords": {
        "_unpack_records",
        "drain",
        "fetch_offset",
        "next_fetch_offset",
    },
    "kafka.coordinator.base:BaseCoordinator": {"coordinator_unknown", "need_rejoin", "rejoining", "request_rejoin"},
    "kafka.net.transport:KafkaSSLTransport": {"_sock_recv"},
    "kafka.net.transport:KafkaTCPTransport": {"_sock", "_sock_recv"},
    "kafka.producer.future:FutureRecordMetadata": {"rebind"},
    "kafka.producer.producer_batch:ProducerBatch": {"_record_futures", "produce_future", "record_count", "records"},
    "kafka.producer.record_accumulator:RecordAccumulator": {"_batches", "_tp_lock", "config"},
    "kafka.producer.sender:Sender": {"force_close", "wakeup"},
    "kafka.record.default_records:DefaultRecordBatch": {"_buffer"},
}
"""The members that the adapter uses, by class. It reaches them through objects instead of inheriting them."""

PRIVATE_IMPORTS = {("stream_jobs/ingest/mappings/formats/avro.py", "fastavro._read_py")}
"""Each adapter that imports a private module, with that module. The adapter's own tests fail if it moves."""

OTHER_SLF001_EXEMPTIONS = {
    "edge_agent/functions/runner/call_location.py",  # sys._current_frames
    "edge_agent/functions/runner/event_loop.py",  # whether the exception of an asyncio task was retrieved
    "edgewater/cli/parser.py",  # argparse
    "edgewater/import_guard.py",  # sys._getframe
    "edgewater/protocol/dedup.py",  # another instance of its own class
    "lake/handle.py",  # the internal handle behind its own class
    "lake/snapshot.py",  # the internal snapshot behind its own class
    "lake/snapshots/internal_snapshot.py",  # a copy of the same object
}


def is_private(name: str) -> bool:
    return name.startswith("_") and not name.endswith("__")


def is_library(module: str) -> bool:
    return module.partition(".")[0] not in {*PACKAGES, *sys.stdlib_module_names}


def list_members(definition: ast.ClassDef, *, with_reads: bool) -> set[str]:
    """Return the names that a class defines or assigns. `with_reads` adds those it reads from `self` or `super()`."""
    names = set()
    for statement in definition.body:
        match statement:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                names.add(name)
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                names.add(name)
    for node in ast.walk(definition):
        match node:
            case ast.Attribute(value=ast.Name(id="self" | "cls") | ast.Call(func=ast.Name(id="super"))):
                if with_reads or isinstance(node.ctx, ast.Store):
                    names.add(node.attr)
    return names


@functools.cache
def list_library_members(library_class: type) -> set[str]:
    """Return a class's own members, including the instance attributes that its source assigns."""
    names = set(vars(library_class))
    file = getattr(sys.modules[library_class.__module__], "__file__", "")
    if file.endswith(".py"):
        for node in ast.walk(ast.parse(inspect.getsource(sys.modules[library_class.__module__]))):
            if isinstance(node, ast.ClassDef) and node.name == library_class.__name__:
                names |= list_members(node, with_reads=False)
    return names


def test_only_adapters_inherit_private_names_and_each_name_still_exists() -> None:
    """A name that is missing has moved in the library. One that is extra needs a public alternative or an adapter."""
    used: dict[str, set[str]] = defaultdict(set)
    for path in python_files(*PACKAGES):
        for node in parse_file(path).body:
            if isinstance(node, ast.ClassDef) and node.bases:
                subclass = getattr(importlib.import_module(module_name(path)), node.name)
                bases = [base for base in subclass.__mro__ if is_library(base.__module__)]
                inherited = set().union(*map(list_library_members, bases))
                for name in filter(is_private, list_members(node, with_reads=True) & inherited):
                    used[relative(path)].add(name)
    assert dict(used) == INHERITED_NAMES


@pytest.mark.parametrize("class_name", KAFKA_PYTHON_NAMES)
def test_kafka_python_still_has_the_members_that_the_adapter_uses(class_name: str) -> None:
    assert KAFKA_PYTHON_NAMES[class_name] <= list_library_members(pkgutil.resolve_name(class_name))


def test_every_private_name_in_the_kafka_python_adapter_is_listed() -> None:
    used = {
        node.attr
        for node in ast.walk(parse_file(ROOT / KAFKA_PYTHON_ADAPTER))
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) != "self"
    }
    listed = set().union(*KAFKA_PYTHON_NAMES.values())
    assert set(filter(is_private, used)) == set(filter(is_private, listed))


def test_only_listed_files_are_exempt_from_the_lint_rule_on_private_members() -> None:
    exempt = {relative(path) for path in python_files(*PACKAGES) if "SLF001" in path.read_text("utf-8")}
    assert exempt <= {KAFKA_PYTHON_ADAPTER, *OTHER_SLF001_EXEMPTIONS}


def test_only_adapters_import_a_private_name_of_a_library() -> None:
    imported = {
        (relative(path), name)
        for path in python_files(*PACKAGES)
        for name, _ in list_imports(path)
        if is_library(name) and any(map(is_private, name.split(".")))
    }
    assert imported == PRIVATE_IMPORTS


@pytest.mark.parametrize(
    "distribution",
    ["duckdb", "fastavro", "faust-streaming", "httptools", "kafka-python", "paho-mqtt", "uvicorn", "waitress"],
)
def test_version_bound_admits_the_tested_version_and_no_later_minor_version(distribution: str) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    requirements = [Requirement(line) for group in groups for line in group]
    applicable = [
        requirement for requirement in requirements if not requirement.marker or requirement.marker.evaluate()
    ]
    (bound,) = {requirement.specifier for requirement in applicable if requirement.name == distribution}
    tested = Version(importlib.metadata.version(distribution))
    assert tested in bound
    assert Version(f"{tested.major}.{tested.minor + 1}") not in bound
