"""Encode a Delta log file for a version that only adds and removes files.

The format is that of "Actions" in the Delta protocol, for reader version 1 and writer version 2. Like deltalake 1.6.6,
this writes one JSON action per line and no newline after the last. `DeltaLog` treats a file that ends differently as
truncated by a power loss. The same arguments always give the same bytes.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from lake.transaction_log.records import File, RemovedFile


def encode_delta_commit(
    adds: Iterable[File],
    removes: Iterable[RemovedFile],
    moved: set[str],
    *,
    application: str,
    through: int,
    at_ms: int,
) -> bytes:
    """Encode a version that adds and removes files, and sets the transaction number of `application` to `through`.

    `moved` are the paths whose rows only move between files. `at_ms` is in milliseconds since 1970.
    """
    actions: list[dict[str, Any]] = [
        {
            "commitInfo": {
                "timestamp": at_ms,
                "operation": "WRITE",
                "operationParameters": {"mode": "Append", "partitionBy": "[]"},
                "engineInfo": "edgewater",
            }
        }
    ]
    for file in adds:
        add_action = {
            "path": file.path,
            "partitionValues": {},
            "size": file.size,
            "modificationTime": at_ms,
            "dataChange": file.path not in moved,
            "stats": msgspec.json.encode(file.stats).decode(),
        }
        actions.append({"add": add_action})
    for removed in removes:
        remove_action = {
            "path": removed.path,
            "deletionTimestamp": at_ms,
            "dataChange": removed.path not in moved,
            "extendedFileMetadata": True,
            "partitionValues": {},
            "size": removed.size,
        }
        actions.append({"remove": remove_action})
    actions.append({"txn": {"appId": application, "version": through}})
    return b"\n".join(map(msgspec.json.encode, actions))
