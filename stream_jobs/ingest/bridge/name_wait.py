"""Keep the bridge of `edgewater up` out of its group while another bridge there has the same name.

A member that joins fences its namesake. `up` restarts a fenced bridge, so two of them would fence each other in turn.

Limits: after a kill, the bridge waits until its own earlier session has timed out. If the log does not tell the group's
members, the bridge joins.
"""

import contextlib
import logging
import threading
import time
from typing import TYPE_CHECKING

from edgewater.errors import RetryError, StopError
from edgewater.status.ingest import BridgeStatus
from edgewater.status.status_file import StatusFile
from stream_jobs.cluster.hosts import qualify_name
from stream_jobs.shard_sets import GROUPED

if TYPE_CHECKING:
    from .settings import BridgeSettings

_log = logging.getLogger(__name__)

_POLL_INTERVAL_S = 1.0


def wait_for_name(settings: BridgeSettings, stopping: threading.Event) -> None:
    """Return once no member of the group has this bridge's name, or `stopping` is set."""
    if settings.shards != GROUPED:
        return
    from stream_jobs.kafka.client import BRIDGE_GROUP
    from stream_jobs.kafka.client.health import ClusterClient

    name = qualify_name(settings.name)
    status_file = StatusFile(settings.run_dir or None, settings.name)
    predecessor_gone_s = time.monotonic() + 1.5 * settings.session_timeout_s
    try:
        with contextlib.closing(ClusterClient(settings.log_connection)) as client:
            while not stopping.is_set():
                (group,) = client.describe_groups([BRIDGE_GROUP])
                namesake = next((member for member in group.members if member.name == name), None)
                if namesake is None:
                    return
                if time.monotonic() >= predecessor_gone_s:
                    status_file.write(_describe_wait(namesake.host))
                stopping.wait(_POLL_INTERVAL_S)
    except (RetryError, StopError) as error:
        # The bridge reports the same failure when it connects, unless only this question is refused.
        _log.info("it is unknown whether another bridge is called %s: %s", name, error)


def _describe_wait(host: str) -> BridgeStatus:
    waiting_for = (
        f"its name, which a bridge at {host} has; agents keep their rows meanwhile. Give that bridge another --name. "
        "If it belongs to another `edgewater up`, make one of the two a further host: run `edgewater enroll host:NAME` "
        "on the first, and `edgewater up --join LINE` with a new data folder on the other"
    )
    return BridgeStatus(state="waiting", ready=False, waiting_for=waiting_for, is_name_taken=True)
