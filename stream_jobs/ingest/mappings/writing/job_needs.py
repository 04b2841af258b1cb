"""Read what the jobs need from the mappings. The default worker reports it in its status (see `job_names.py`)."""

from edgewater.status.decoding import load_status
from edgewater.status.jobs import CatalogJobs, WorkerStatus


def read_catalog(run_dir: str) -> CatalogJobs | None:
    """Return None if there is no worker in `run_dir`, or if it is restarting and does not know the jobs yet."""
    worker = load_status(run_dir, "worker", WorkerStatus) if run_dir else None
    return None if worker is None else worker.catalog


def is_awaited(run_dir: str, stream: str) -> bool:
    """Return True if a job may wait for the marks of `stream`, or if that is unknown."""
    catalog = read_catalog(run_dir)
    return catalog is None or "awaited_streams" not in catalog or stream in catalog["awaited_streams"]
