"""The bytes of one version's file in a Delta log, for a version that adds and removes files and nothing else.

As deltalake 1.6.6 writes it: lines of JSON, one action each, without a newline after the last (see `delta.DeltaLog`,
which takes a file that ends otherwise for one that a power loss has cut short). Format: the Delta protocol's "Actions",
for tables of reader version 1 and writer version 2.

**Delivery**: pure; the same arguments give the same bytes. **Bounds**: those of a decision."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from lake.transaction_log.records import File, RemovedFile

__all__ = ["version_content"]


def version_content(
    adds: Iterable[File],
    removes: Iterable[RemovedFile],
    moved: set[str],
    *,
    application: str,
    through: int,
    at_ms: int,
) -> bytes:
    """A version that adds and removes files, and sets the number of `application` to `through`. `moved` are the paths
    whose rows only change their place. `at_ms`: milliseconds since 1970."""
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
        added = {
            "path": file.path,
            "partitionValues": {},
            "size": file.size,
            "modificationTime": at_ms,
            "dataChange": file.path not in moved,
            "stats": msgspec.json.encode(file.stats).decode(),
        }
        actions.append({"add": added})
    for removed in removes:
        gone = {
            "path": removed.path,
            "deletionTimestamp": at_ms,
            "dataChange": removed.path not in moved,
            "extendedFileMetadata": True,
            "partitionValues": {},
            "size": removed.size,
        }
        actions.append({"remove": gone})
    actions.append({"txn": {"appId": application, "version": through}})
    return b"\n".join(map(msgspec.json.encode, actions))
