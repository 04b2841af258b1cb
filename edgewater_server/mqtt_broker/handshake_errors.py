"""Why a client's TLS handshake with the broker failed, and the command that helps: only the broker's side knows."""

from __future__ import annotations

import ssl
import time

from edgewater.system.clock import moment
from edgewater.tls.handshake_errors import explained

__all__ = ["reason_of"]

_AGAIN = "run there the line that `edgewater enroll` prints here, or give it a token: `edgewater enroll NAME`"
_OTHER_AUTHORITY = f"its certificate is of another authority; {_AGAIN}"
_CHECKED = {
    7: _OTHER_AUTHORITY,
    18: _OTHER_AUTHORITY,
    19: _OTHER_AUTHORITY,
    20: _OTHER_AUTHORITY,
    21: _OTHER_AUTHORITY,
    10: f"its certificate has ended; {_AGAIN}",
    23: f"its certificate was revoked; to let it in again, {_AGAIN}",
}
"""OpenSSL's code (x509_vfy.h) -> what is wrong with the client's certificate."""
_TOLD = {
    "TLSV1_ALERT_UNKNOWN_CA": "it does not know our authority; give it authorities.pem of the broker's folder, or "
    "have it not check certificates",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it says that our certificate has ended; is its clock right?",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it does not take our certificate; have it call us by a name that this has",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it does not take our certificate; is its clock right, and our authority known?",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": f"it showed no certificate; {_AGAIN}",
}
_NO_TLS = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNSUPPORTED_PROTOCOL", "UNKNOWN_PROTOCOL", "BAD_RECORD_TYPE")


def reason_of(error: ssl.SSLError) -> str:
    """What a person does about it."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code == 9:
            return (
                f"its certificate is not valid yet; our clock says {moment(time.time())}: sudo timedatectl set-ntp true"
            )
        return _CHECKED.get(error.verify_code) or explained(error)
    if error.reason in _NO_TLS:
        return "it speaks no TLS, and this port does; write mqtts:// there, or turn TLS on"
    return _TOLD.get(error.reason or "") or explained(error)
