"""Identify what a mapping reads, so that services can tell a standby from another site's mapping of the same name.

Two mappings read the same source if they have any id in common. Services of different releases compare their ids, so
the way in which they are computed must not change.

Guarantees: a token enters an id only through scrypt, because every reader of the group can see the ids.

Limits: at most _TOKENS_MAX tokens of a mapping count. Each new one takes the main loop up to 0.1 s.
"""

import functools
import hashlib
import os
import socket
from collections.abc import Collection
from pathlib import Path

from edgewater.system.network.listen_addresses import is_loopback
from stream_jobs.ingest.mappings.definition.rules import Mapping

_TOKENS_MAX = 4
_SALT = b"edgewater-mapping-source"
"""It is fixed, because the services share no secret and must get equal hashes."""


def read_network_id() -> str:
    """Return a text that is equal for the processes that share a loopback interface. Host names repeat in images."""
    try:
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip()
        return f"{boot_id} {os.readlink('/proc/self/ns/net')}"
    except OSError:  # This is not Linux, or /proc is hidden.
        return socket.gethostname()


def compute_source_ids(
    mapping: Mapping, *, brokers: Collection[str], tokens: Collection[str], site: str, network_id: str
) -> tuple[str, ...]:
    """Return the ids of a mapping's source. `brokers` has the `host:port` of its MQTT brokers or of its own Kafka."""
    kind = f"kafka {mapping.kafka}" if mapping.kafka else mapping.source_kind
    if mapping.kafka and mapping.source is None:
        places = ["the log"]  # All sites share it.
    elif site:
        places = [f"site {site}"]
    elif mapping.http_token:
        # Either is enough, so that a pair survives both an edit and a new token.
        places = [mapping.definition, *map(_hash_token, sorted(tokens)[:_TOKENS_MAX])]
    else:
        places = [_locate_broker(address, network_id) for address in brokers]

    digests = {hashlib.sha256(ascii((kind, place)).encode()).hexdigest()[:16] for place in places}
    return tuple(sorted(digests))


@functools.lru_cache(maxsize=4096)
def _locate_broker(address: str, network_id: str) -> str:
    host, _, port = address.lower().rpartition(":")
    host = host.strip("[]")
    if host in ("localhost", "::1"):
        host = "127.0.0.1"
    return f"{host}:{port} in {network_id}" if is_loopback(host) else address.lower()


@functools.lru_cache(maxsize=4096)
def _hash_token(token: str) -> str:
    return hashlib.scrypt(token.encode(), salt=_SALT, n=2**12, r=8, p=4, dklen=16).hex()
