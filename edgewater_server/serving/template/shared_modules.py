"""Import what several services use, and tell when the installed files are no longer the imported ones."""

import importlib
import importlib.util
import inspect
import os
import sys

MODULES = (
    # Every service
    "edgewater.cli.dispatch",
    "edgewater.cli.project_settings",
    "encodings.idna",
    "psutil",
    # The log, the bridge and the default worker always run, and an import in a copy also unshares other pages.
    "edgewater_server.brokers.log_server.server",
    "edgewater_server.cli.log_server",
    "stream_jobs.cli.bridge",
    "stream_jobs.hosting.launcher",
    "stream_jobs.hosting.worker_maintenance",
    "stream_jobs.ingest.bridge.service",
    # The bridge and the mapping service
    "stream_jobs.cli.service_commands",
    "stream_jobs.ingest.mappings.definition.config",
    "stream_jobs.ingest.mqtt_client.connection",
    "stream_jobs.kafka.log_clients",
    # The workers and the engine
    "stream_jobs.cli.worker",
    "stream_jobs.cluster.lake_digests",
    "stream_jobs.hosting.stopped_jobs",
    "stream_jobs.jobs.final_definitions",
    "stream_jobs.jobs.loader",
    "stream_jobs.worker.consuming.faust_source",
    "stream_jobs.worker.reporting.clock_step_watch",
    "stream_jobs.worker.reporting.dead_letter_counter",
    "stream_jobs.worker.reporting.job_names",
    "stream_jobs.worker.reporting.view_watch",
    "stream_jobs.worker.service",
    "faust.app.router",
    "faust.assignor.leader_assignor",
    "faust.assignor.partition_assignor",
    "faust.fixups.django",
    "faust.tables.sets",
    "faust.topics",
    "faust.worker",
    # Whatever reads or writes the lake
    "lake.planner.name_resolution",
    "lake.snapshots.snapshot_read",
    "lake.tables.delta",
    "lake.user_transactions.new_lake",
    "lake.user_transactions.transaction",
    # The alarm service and the console
    "edgewater_server.status.reader",
    "edgewater_server.status.report",
)
"""None of them, nor anything that they import, may open a user's file, start a thread, or keep an id or a time."""
_PACKAGE_RECORDS = (".dist-info", ".egg-info", ".egg-link", ".pth")
_LOCAL_ZONE = "/etc/localtime"

type _FileStamp = tuple[int, int, int] | None


def import_shared_modules() -> Installation:
    """Import MODULES, and return the installation that they come from."""
    packages = _list_packages()
    for name in MODULES:
        importlib.import_module(name)
    if importlib.util.find_spec("pandas") is not None:
        importlib.import_module("pandas")  # pyarrow would import it in each process that converts a value.

    importlib.invalidate_caches()  # A folder on the import path may be created later.
    # Faust calls this too. The first call indexes all modules, which in a copy would unshare 9 MB.
    inspect.getmodule(import_shared_modules.__code__)
    return Installation(packages)


class Installation:
    """The installed packages, and the files of the imported modules. Libraries may also have read the local zone."""

    def __init__(self, packages: set[str]) -> None:
        self._packages = packages
        # Some modules import others when they are asked for an attribute.
        files = [getattr(module, "__dict__", {}).get("__file__") for module in list(sys.modules.values())]
        self._files = [_LOCAL_ZONE, sys.executable, *filter(None, files)]
        self._stamps = self._hash_stamps()

    def has_changed(self) -> bool:
        """Return True if a new interpreter might import something else."""
        return _list_packages() != self._packages or self._hash_stamps() != self._stamps

    def _hash_stamps(self) -> int:
        return hash(tuple(map(_read_stamp, self._files)))


def _read_stamp(path: str) -> _FileStamp:
    try:
        stat = os.stat(path)
    except OSError:
        return None
    return stat.st_ino, stat.st_size, stat.st_mtime_ns


def _list_packages() -> set[str]:
    return {name for folder in sys.path for name in list_folder(folder) if name.endswith(_PACKAGE_RECORDS)}


def list_folder(folder: str) -> list[str]:
    """Return no names for a folder that cannot be read, since Python could not import from there either."""
    try:
        return os.listdir(folder)
    except OSError:
        return []
