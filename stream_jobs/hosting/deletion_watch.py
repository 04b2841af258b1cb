"""Tell the process of a job without batch steps that `edgewater jobs delete` has removed its job."""

import sys
from collections.abc import Iterable
from typing import Any

from edgewater.status.jobs import CatalogJobs


class DeletionWatch:
    """Watches the job with the id `job_id`, which the catalog had at `transaction`. None means that it has no tables.

    A process that `stays` must not exit, because its supervisor would restart it, and so create the job again.
    """

    def __init__(self, name: str, job_id: str, transaction: int | None, stays: bool) -> None:
        self._name = name
        self._job_id = job_id
        self._transaction = transaction
        self._stays = stays
        self._is_deleted = False

    @property
    def should_exit(self) -> bool:
        return self._is_deleted and not self._stays

    def check(self, catalogs: Iterable[CatalogJobs | None]) -> dict[str, Any]:
        """Read the newest of these catalogs (see `JobNameWatch`), and return fields to override the job's own."""
        message = f"job {self._name} has been deleted, and starting its file again would create it anew"
        newest = max(filter(None, catalogs), key=lambda catalog: catalog["transaction"], default=None)
        if newest is not None and self._transaction is not None and newest["transaction"] > self._transaction:
            was_deleted = self._is_deleted
            self._is_deleted = self._job_id not in newest["jobs"]
            self._transaction = newest["transaction"]
            if self._is_deleted and not was_deleted:
                print(message, file=sys.stderr, flush=True)

        if not self._is_deleted:
            return {}
        return {"state": "waiting", "waiting_for": f"you to remove its file from the command: {message}", "failing": []}
