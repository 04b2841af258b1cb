"""Tell a job's worker and its steps whether their rows are on the way from Kafka to an export."""

from collections.abc import Collection, Iterable
from pathlib import Path

from stream_jobs.hurried_paths import HurriedPaths, HurriedPathsFile
from stream_jobs.worker.settings import WorkerSettings


class Hurrying:
    """Reads the hurried paths, if the settings allow any. It is for one thread."""

    def __init__(self, settings: WorkerSettings) -> None:
        self._file = HurriedPathsFile(Path(settings.run_dir)) if settings.may_hurry else None

    def list_mappings(self, job_id: str) -> Collection[str]:
        return self._read().mappings.get(job_id, ())

    def includes_any(self, tables: Iterable[str]) -> bool:
        return not self._read().tables.isdisjoint(tables)

    def _read(self) -> HurriedPaths:
        return HurriedPaths() if self._file is None else self._file.read()
