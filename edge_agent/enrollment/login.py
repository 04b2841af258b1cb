"""Obtain and renew the certificate with which a person uses the controller."""

from __future__ import annotations

import logging
import time
from pathlib import Path

from edgewater.errors import DecodeError, RetryError, StopError
from edgewater.tls.certificate import CertificateInfo
from edgewater.tls.identity_files import RENEWAL
from edgewater.tls.login_token import LoginToken

from .client import enroll, renew
from .renewal import INTERVAL_S

log = logging.getLogger("edgewater.identity")


def redeem_login_token(text: str, directory: Path) -> tuple[str, CertificateInfo]:
    """Store the user's new identity in `directory`, and return the controller's `host:port` and the certificate.

    Raise StopError if the user must fix something, and RetryError if the same token can be tried again.
    """
    try:
        login = LoginToken.read(text)
    except DecodeError as error:
        raise StopError(str(error)) from None
    return login.controller, enroll(login.token.text(), directory)


def renew_login(directory: Path) -> None:
    """Contact the CA at most once a day, so that the identity is renewed in time and follows a CA rotation.

    An unreachable CA causes only a warning. Raise StopError if the certificate has expired or was revoked.
    """
    renewal_file = directory / RENEWAL
    if not renewal_file.exists() or 0 <= time.time() - renewal_file.stat().st_mtime < INTERVAL_S:
        return
    try:
        renew(directory)
    except RetryError as error:
        log.warning("the login is not renewed: %s", error)
    renewal_file.touch()
