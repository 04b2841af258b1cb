"""Explain why a client's TLS handshake with the broker failed, and how to fix it. Only the broker sees the cause."""

import ssl
import time

from edgewater.system.clock import format_utc_minute
from edgewater.tls.handshake_errors import explain_tls_error

from .refused_clients import RefusalKind

_FIX_ENROLL_AGAIN = (
    "run the line that `edgewater enroll` prints here on that client, or give it a token: `edgewater enroll NAME`"
)
_OTHER_AUTHORITY = f"its certificate is from another CA; {_FIX_ENROLL_AGAIN}"
_REVOKED = 23
_VERIFICATION_ERRORS = {
    7: _OTHER_AUTHORITY,
    18: _OTHER_AUTHORITY,
    19: _OTHER_AUTHORITY,
    20: _OTHER_AUTHORITY,
    21: _OTHER_AUTHORITY,
    10: f"its certificate has expired; {_FIX_ENROLL_AGAIN}. An agent that reaches the CA renews it by itself",
    _REVOKED: f"its certificate was revoked; to let it in again, {_FIX_ENROLL_AGAIN}",
}
"""What is wrong with the client's certificate, by OpenSSL verification code (x509_vfy.h)."""
_HANDSHAKE_ERRORS = {
    "TLSV1_ALERT_UNKNOWN_CA": "it does not trust the broker's CA; give it authorities.pem from the broker's folder, "
    "or turn off its certificate verification",
    "TLSV1_ALERT_DECRYPT_ERROR": f"it trusts another CA of the same name; {_FIX_ENROLL_AGAIN}",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it reports that the broker's certificate has expired; is its clock right?",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it rejects the broker's certificate; either its clock is behind the start "
    "of that certificate or of its copy of the CA's, or it must use a host name listed in that certificate",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it rejects the broker's certificate; check its clock and its trusted CAs",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": f"it presented no certificate; {_FIX_ENROLL_AGAIN}",
}
NO_TLS_ADVICE = "it does not use TLS, which this port requires; write mqtts:// there, or turn TLS on"
_NO_TLS = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNSUPPORTED_PROTOCOL", "UNKNOWN_PROTOCOL", "BAD_RECORD_TYPE")


def explain_client_handshake_error(error: ssl.SSLError) -> str:
    """Return the cause of the error and its remedy, for an operator."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code == 9:
            return (
                f"its certificate is not valid yet; our clock says {format_utc_minute(time.time())}: "
                "sudo timedatectl set-ntp true"
            )
        return _VERIFICATION_ERRORS.get(error.verify_code) or explain_tls_error(error)
    if error.reason in _NO_TLS:
        return NO_TLS_ADVICE
    return _HANDSHAKE_ERRORS.get(error.reason or "") or explain_tls_error(error)


def classify_handshake_error(error: ssl.SSLError) -> RefusalKind:
    """Tell devices from other clients, which neither present a certificate nor verify the broker's."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return RefusalKind.REVOKED if error.verify_code == _REVOKED else RefusalKind.DEVICE
    reason = error.reason or ""
    rejects_broker = "ALERT" in reason and reason in _HANDSHAKE_ERRORS
    return RefusalKind.DEVICE if rejects_broker else RefusalKind.UNKNOWN_CLIENT
