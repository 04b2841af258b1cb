"""Check that the bucket in the worker's settings can hold a lake. One test object is written and deleted again.

`up` runs `python -m edgewater_server.stack.lake_connection URL`, so that it need not import the store's libraries.
"""

import json
import os
import sys
from pathlib import Path

from edgewater.errors import EdgewaterError
from edgewater.settings.loading import load_settings
from edgewater.text.doctor_findings import Finding
from lake.stores.object_store_url import StoreAddress, is_url
from lake.transaction_log.identity import has_transactions, open_storage, read_identity
from stream_jobs.worker.settings import WorkerSettings

_DOCTOR_RETRY_S = 1.0
_START_RETRY_S = 20.0
"""The store may be starting at the same time as the stack."""


def check_lake(file: Path | None) -> list[Finding]:
    """Return one finding if the settings `file` or the environment puts the lake in an object store."""
    location = load_settings(WorkerSettings, "worker", file=file).lake
    return [_check_bucket(location)] if is_url(location) else []


def _probe_bucket(location: str, retry_s: float) -> bool:
    """Try reading and writing, and return whether there is a lake."""
    storage = open_storage(location, retry_s)
    identity = read_identity(storage)
    storage.make_folders()
    return identity is not None or has_transactions(storage)


def _check_bucket(location: str) -> Finding:
    try:
        exists = _probe_bucket(location, _DOCTOR_RETRY_S)
    except EdgewaterError as error:
        return Finding("lake", "FAIL", str(error))
    address = StoreAddress.parse(location, os.environ)
    state = "has a lake" if exists else "has no lake yet"
    return Finding("lake", "ok", f"{address} at {address.server} {state}; reads, conditional puts and deletes work")


if __name__ == "__main__":
    try:
        print(json.dumps({"exists": _probe_bucket(sys.argv[1], _START_RETRY_S)}))
    except EdgewaterError as failure:
        print(json.dumps({"problem": str(failure)}))
