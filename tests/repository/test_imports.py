"""Import rules beyond the layers in pyproject.toml, for cycles, shared code, device code and third-party libraries."""

import graphlib
import itertools
import re
import subprocess
import sys
from collections import defaultdict

import grimp
import pytest

from tests.repository.sources import PACKAGES, ROOT, list_imports, python_files, relative

SERVER_LIBRARIES = ("aiokafka", "cryptography", "deltalake", "duckdb", "faust", "kafka", "obstore", "pyarrow")
"""Libraries that a device must never load."""

IMPORTERS_MAX = {
    # Faust's transport, and its compiled reader of records, which mappings use without loading Faust.
    "aiokafka": {"stream_jobs": 2},
    # The extra `ca`: the CA, and the controller's signatures and encryption. The extra `deploy`: a login's key.
    "cryptography": {"edgewater_server": 2, "edge_agent": 1},
    "deltalake": {"lake": 1},
    "duckdb": {"lake": 1},
    # The extra `s3`.
    "obstore": {"lake": 1},
    # The extra `telemetry`: every part may have it, a device too.
    "opentelemetry": {"edgewater": 1},
    "faust": {"stream_jobs": 1},
    "mode": {"stream_jobs": 1},
    # The codec of the embedded log, and the one client.
    "kafka": {"stream_jobs": 1, "edgewater_server": 1},
    "paho": {"edgewater": 1, "edge_agent": 1, "stream_jobs": 1},
    # The extra `postgres`.
    "psycopg": {"edgewater_server": 1},
    # The usage of processes; the owner of a port, the audit of running services, and the machine's addresses.
    "psutil": {"stream_jobs": 1, "edgewater_server": 3},
    # Webhooks of alarms.
    "urllib3": {"edgewater_server": 1, "stream_jobs": 1},
    # The extra `console`: its pages, its addresses for other programs, and the requests that Authlib takes.
    "starlette": {"edgewater_server": 3},
    "uvicorn": {"edgewater_server": 1, "stream_jobs": 2},
    # The extra `oidc`.
    "authlib": {"edgewater_server": 1},
    "httpx2": {"edgewater_server": 1},
    "joserfc": {"edgewater_server": 1},
    # HTTP mappings. The other servers parse with h11.
    "httptools": {"stream_jobs": 1},
    # The extra `http`: loaded by the process of a WSGI app only.
    "waitress": {"edge_agent": 1},
}
"""For each library, how many modules of each package may import it. Packages that are not listed may not."""

ALLOWED_IMPORTERS = {
    "aiokafka": {"stream_jobs/worker/consuming/faust_source.py", "stream_jobs/kafka/client/kafka_python_internals.py"},
    "cryptography": {
        "edge_agent/enrollment/keys.py",
        "edgewater_server/fleet/ca/x509.py",
        "edgewater_server/fleet/controller/signing.py",
    },
    "duckdb": {"lake/query/checked_duckdb.py"},
    "faust": {"stream_jobs/worker/consuming/faust_source.py"},
    "mode": {"stream_jobs/worker/consuming/faust_source.py"},
    "kafka": {"stream_jobs/kafka/client/kafka_python.py", "edgewater_server/brokers/log_server/codec.py"},
    "obstore": {"lake/stores/object_store.py"},
    "opentelemetry": {"edgewater/system/tracing.py"},
    "paho": {
        "edge_agent/uplink/mqtt_connection.py",
        "stream_jobs/ingest/mqtt_client/paho_client.py",
        "edgewater/tls/paho_adapter.py",
    },
    "waitress": {"edge_agent/functions/wsgi/http_server.py"},
}
"""For some libraries, the only modules that may import them."""

OPTIONAL_IMPORTS = {
    "edge_agent/cli/server_features.py": {"edgewater_server", "lake", "stream_jobs"},
    "edge_agent/enrollment/keys.py": {"cryptography"},
    "edgewater/file_formats/reading/optional_libraries.py": {"pyarrow", "python_calamine"},
    "edgewater/system/zone_rules.py": {"tzdata"},
}
"""The device's modules that may import, inside functions, what a device need not have."""


@pytest.mark.parametrize("library", sorted(IMPORTERS_MAX))
def test_library_is_imported_only_by_its_adapter_modules(library: str) -> None:
    """This keeps each library replaceable, and its workarounds in one place."""
    found: dict[str, set[str]] = defaultdict(set)
    for room in PACKAGES:
        for path in python_files(room):
            if any(name.split(".")[0] == library for name, _ in list_imports(path)):
                found[room].add(relative(path))
    allowed = IMPORTERS_MAX[library]
    wrong = {room: sorted(files) for room, files in found.items() if len(files) > allowed.get(room, 0)}
    assert not wrong, f"{library} may be imported by {allowed}; it is imported by {wrong}"
    if library in ALLOWED_IMPORTERS:
        everywhere = set().union(*found.values()) if found else set()
        assert everywhere <= ALLOWED_IMPORTERS[library]


def test_checked_duckdb_is_imported_only_by_its_adapter_modules() -> None:
    adapters = {f"lake/query/{name}.py" for name in ("engine", "instance_setup", "statement", "syntax/sql_parser")}
    for path in python_files(*PACKAGES):
        if any(name.startswith("lake.query.checked_duckdb") for name, _ in list_imports(path)):
            assert relative(path) in adapters


def test_shared_package_imports_only_stdlib_msgspec_paho_and_optional_opentelemetry() -> None:
    allowed = {*sys.stdlib_module_names, "msgspec", "paho", "opentelemetry"}
    for path in python_files("edgewater"):
        optional = OPTIONAL_IMPORTS.get(relative(path), set())
        for name, line in list_imports(path):
            inside = name == "edgewater" or name.startswith("edgewater.")
            assert inside or name.split(".")[0] in allowed | optional, f"{relative(path)}:{line} imports {name}"


def test_agent_imports_only_stdlib_msgspec_paho_and_optional_waitress() -> None:
    allowed = {*sys.stdlib_module_names, "msgspec", "paho", "edge_agent", "edgewater", "waitress"}
    for path in python_files("edge_agent"):
        optional = OPTIONAL_IMPORTS.get(relative(path), set())
        for name, line in list_imports(path):
            assert name.split(".")[0] in allowed | optional, f"{relative(path)}:{line} imports {name}"


def test_server_packages_do_not_import_the_agent() -> None:
    for path in python_files("stream_jobs", "lake", "edgewater_server"):
        for name, line in list_imports(path):
            assert name.split(".")[0] != "edge_agent", f"{relative(path)}:{line} imports {name}"


def test_product_does_not_import_the_tests() -> None:
    for path in python_files(*PACKAGES):
        for name, line in list_imports(path):
            assert name.split(".")[0] != "tests", f"{relative(path)}:{line} imports {name}"


def find_import_cycle(*packages):
    """Return the imports of one cycle between modules, each with its line, or an empty list if there is none.

    import-linter's `acyclic_siblings` would also forbid two folders to use each other's modules.
    """
    graph = grimp.build_graph(*packages, cache_dir=None, exclude_type_checking_imports=False)
    importers = {module: graph.find_modules_that_directly_import(module) for module in sorted(graph.modules)}
    try:
        graphlib.TopologicalSorter(importers).prepare()
    except graphlib.CycleError as error:
        return [
            f"{importer}:{details['line_number']} imports {imported}"
            for importer, imported in itertools.pairwise(error.args[1])
            for details in graph.get_import_details(importer=importer, imported=imported)
        ]
    return []


def test_modules_have_no_import_cycle() -> None:
    cycle = find_import_cycle(*PACKAGES)
    assert not cycle, "move the shared code into a module of its own, or pass it as an argument:\n" + "\n".join(cycle)


@pytest.mark.parametrize(
    "closing_import",
    [
        "import os\nimport ring.first",
        "def load():\n    from ring import first",
        "if TYPE_CHECKING:\n    from ..first import Name",
    ],
    ids=["top level", "in a function", "for types"],
)
def test_cycle_check_names_each_import_of_a_cycle(closing_import, tmp_path, monkeypatch) -> None:
    package = tmp_path / "ring"
    (package / "inner").mkdir(parents=True)
    for name in ("__init__.py", "inner/__init__.py", "inner/third.py"):
        (package / name).touch()
    (package / "first.py").write_text("import ring.second")
    (package / "second.py").write_text("import ring.inner.third")
    monkeypatch.syspath_prepend(tmp_path)
    assert find_import_cycle("ring") == []

    (package / "inner/third.py").write_text(closing_import)

    assert sorted(find_import_cycle("ring")) == [
        "ring.first:1 imports ring.second",
        "ring.inner.third:2 imports ring.first",
        "ring.second:1 imports ring.inner.third",
    ]


def loaded_by(statement: str) -> set[str]:
    """Return the top-level modules that a new interpreter has loaded after `statement`."""
    code = f"{statement}\nimport sys\nprint(*{{name.partition('.')[0] for name in sys.modules}})"
    result = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return set(result.stdout.split())


@pytest.mark.parametrize("module", ["edge_agent", "edge_agent.agent", "edgewater.cli.main", "edgewater"])
def test_device_modules_load_no_server_library(module: str) -> None:
    others = {"stream_jobs", "lake", "edgewater_server", "flask", "opentelemetry", "psutil", "waitress"}
    assert not loaded_by(f"import {module}") & {*SERVER_LIBRARIES, *others}


@pytest.mark.parametrize("file", OPTIONAL_IMPORTS)
def test_optional_imports_are_not_loaded_with_their_module(file: str) -> None:
    module = file.removesuffix(".py").replace("/", ".")
    assert not loaded_by(f"import {module}") & OPTIONAL_IMPORTS[file]


def test_up_itself_loads_no_server_library() -> None:
    assert not loaded_by("import edgewater_server.stack.up") & {*SERVER_LIBRARIES, "starlette", "uvicorn"}


def test_controller_loads_no_server_library_but_cryptography() -> None:
    assert loaded_by("import edgewater_server.fleet.controller.service") & {*SERVER_LIBRARIES} == {"cryptography"}


def test_lake_loads_no_mqtt_or_kafka_client() -> None:
    assert not loaded_by("import lake") & {"aiokafka", "faust", "kafka", "paho"}


def test_only_the_loaders_of_users_files_change_what_an_import_finds() -> None:
    """A hook or a placeholder also applies to the receivers, steps and functions that run in the same process."""
    changes_imports = re.compile(r"sys\.(meta_path|path_hooks|modules\[[^]]+\] =|modules\.(setdefault|update))")
    files = {relative(path) for path in python_files(*PACKAGES) if changes_imports.search(path.read_text("utf-8"))}
    # The hook of `module_copies.py` serves the first two loaders, and answers only for the folder of a user's file.
    assert files == {
        "edge_agent/functions/loader.py",
        "stream_jobs/jobs/loader.py",
        "stream_jobs/ingest/mappings/decoders/child.py",
        "edgewater/system/shared_files/module_copies.py",
    }
