"""Leave the lake in order at the end of a process that has written to it."""

import logging
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError

if TYPE_CHECKING:
    from lake.commits import Commits

_log = logging.getLogger("edgewater.worker")


def leave_lake(lake: Commits) -> None:
    """Publish what is committed and release the lease. A failure is only logged, because the next writer does both."""
    try:
        with lake:
            lake.publish()
    except (EdgewaterError, OSError) as error:
        _log.warning("could not close the lake; committed transactions are published at the next start: %s", error)
