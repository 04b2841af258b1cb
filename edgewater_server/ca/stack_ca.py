"""Open the CA in a stack's data folder, which is created when it is first needed."""

from __future__ import annotations

import time
from pathlib import Path

from stream_jobs.cluster_hosts import HOSTS_FILE

from .authority import CertificateAuthority
from .creation import discard_unused_empty_ca, needs_creation
from .host_list import publish_hosts
from .local_certificates import CERTIFICATE_LIFE_S

__all__ = ["open_stack_ca"]


def open_stack_ca(data_dir: Path) -> CertificateAuthority:
    """Return the stack's CA, and complete it if an earlier release was interrupted while creating it."""
    directory = data_dir / "ca"
    now_s = int(time.time())
    discard_unused_empty_ca(data_dir)
    if needs_creation(directory):
        return CertificateAuthority.create(directory, CERTIFICATE_LIFE_S, now_s)

    authority = CertificateAuthority(directory)
    if not authority.store.setting("revoked"):
        with authority.store.transaction():
            authority.update_revocation_lists(now_s)
    if authority.store.hosts() and not (data_dir / HOSTS_FILE).exists():
        publish_hosts(authority, now_s)  # A restored first host must know the others before its services start.
    return authority
