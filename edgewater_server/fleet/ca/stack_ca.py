"""Open the CA in a stack's data folder, which is created when it is first needed."""

import logging
import sqlite3
import time
from pathlib import Path

from .authority import CertificateAuthority
from .creation import discard_unused_empty_ca, needs_creation
from .host_list import publish_hosts
from .local_certificates import CERTIFICATE_LIFE_S

log = logging.getLogger("edgewater.ca")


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

    # After a restore or a repair, the services need these files before the CA's server has started.
    try:
        publish_hosts(authority, now_s)
    except (OSError, sqlite3.OperationalError) as error:
        log.warning("the list of the cluster's hosts is not updated until the CA's server manages to: %s", error)
    return authority
