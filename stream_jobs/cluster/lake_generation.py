"""Compare a first host's generation with the lake's, so that of two first hosts the replaced one stops.

The lake's generation is the state of a consumer position, which earlier releases ignore.

Guarantees: a host remembers its new generation before it stores it. After a crash between the two, it stores it later,
unless another host has been restored meanwhile. Once it is stored, the lake rejects the results of the old host's jobs.

`up` runs `python -m stream_jobs.cluster.lake_generation URL DIR`, so that it need not import the lake's libraries.
"""

import sys
from pathlib import Path

import msgspec

from edgewater.errors import EdgewaterError, FencedError
from lake.commits import Commits, open_commits
from lake.snapshots.progress import ProgressStore
from lake.transaction_log.identity import open_storage, read_identity
from lake.transaction_log.log_state import LogState

from .generation import (
    Generation,
    ReplacedError,
    check_not_replaced,
    decode_generation,
    get_first_host_directory,
    is_replaced,
    mark_replaced,
    read_generation,
    write_generation,
)
from .hosts import has_other_hosts

DIGESTS_POSITION = "edgewater_project/digests"
GENERATION_POSITION = "edgewater_project/generation"
_PROBE_RETRY_S = 2.0


def settle_generation(lake: Commits, directory: Path | None = None) -> None:
    """On a first host, store its generation unless the lake has it. `directory` is by default that of `up`.

    While the two agree, a handle that polls makes no request for this.

    Raises:
        ReplacedError: the lake has the generation of another host.
        RetryError: the lake cannot be used now.
    """
    directory = directory or get_first_host_directory()
    if directory is None:
        return

    is_current = False
    while True:
        store = ProgressStore(lake.storage, lake.list_positions())
        stored = _read_stored(store)
        own = read_generation(directory)
        check_not_replaced(directory)  # This follows the reading, because a replaced host has a claim too.
        if own == stored or (own.claim and not _is_cluster(store, directory)):
            return

        if not is_current:
            lake.catch_up()
            is_current = True
        elif own.claim:
            write_generation(directory, own.succeed(stored))
        elif own.continues(stored):
            try:
                lake.write({}, [store.update_state(GENERATION_POSITION, 0, msgspec.json.encode(own))])
            except FencedError:
                is_current = False
        else:
            mark_replaced(directory)
            raise ReplacedError(directory)


def _read_stored(store: ProgressStore) -> Generation:
    return decode_generation(store.read_state(GENERATION_POSITION))


def _is_cluster(store: ProgressStore, directory: Path) -> bool:
    """Return False for a single machine with a bucket. Only a cluster stores digests in its lake."""
    return bool(store.get_transaction(DIGESTS_POSITION)) or has_other_hosts(directory)


def guard_generation(lake: Commits) -> Commits:
    """On a first host, return a handle that writes only until it is replaced. Elsewhere, return `lake`."""
    directory = get_first_host_directory()
    if directory is None:
        return lake

    def find_objection(log_state: LogState) -> str:
        own = read_generation(directory)
        stored = _read_stored(ProgressStore(lake.storage, log_state.chains))
        is_first = not is_replaced(directory) and (bool(own.claim) or own.continues(stored))
        return "" if is_first else "this first host has been replaced"

    return lake.with_guard(find_objection)


def _main(url: str, directory: Path) -> None:
    try:
        read_identity(open_storage(url, _PROBE_RETRY_S))  # Opening an unreachable lake would take much longer to fail.
        with open_commits(url) as lake:
            settle_generation(lake, directory)
    except (EdgewaterError, OSError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    _main(sys.argv[1], Path(sys.argv[2]))
