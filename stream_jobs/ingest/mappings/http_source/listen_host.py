"""Choose the address of the HTTP port. All hosts of a cluster share a project, whose `http_host` may be the first's."""

import errno
import logging
import socket

from stream_jobs.cluster.hosts import get_cluster

_log = logging.getLogger(__name__)


def choose_listen_host(configured: str) -> str:
    """Return `configured`, unless this is a further host that lacks that address. It then uses its enrolled one."""
    cluster = get_cluster()
    if cluster is None or cluster.is_first or not _is_foreign(configured):
        return configured

    broker = cluster.own_broker
    if broker is None:
        return configured

    _log.info("[mapping] http_host is %s, which this host does not have; listening on %s", configured, broker.host)
    return broker.host


def _is_foreign(host: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL  # The server reports any other error.
    return False
