"""Explain a failed TLS handshake to the operator at either end, with the next step.

In the messages, "its certificate" is the peer's, and "our certificate" is the one in the `identity` folder. The keys
are OpenSSL's verification codes (x509_vfy.h) and its names for the alerts that the peer sends.
"""

from __future__ import annotations

import ssl

_UNKNOWN_CA = (
    "was issued by an unknown CA; add that CA to authorities.pem in the identity folder, or join with the line that "
    "`edgewater enroll` prints there"
)
_MESSAGE_BY_VERIFY_CODE = {
    7: _UNKNOWN_CA,  # A recreated CA with the same name.
    9: "is not valid yet; this machine's clock is behind, or the CA's was ahead (sudo timedatectl set-ntp true)",
    10: "has expired; issue a new one for it, unless this machine's clock is ahead",
    12: "cannot be checked, our revoked.pem has expired; fetch a new one",
    3: "cannot be checked, our revoked.pem is from another CA; fetch a new one",
    18: _UNKNOWN_CA,
    19: _UNKNOWN_CA,
    20: _UNKNOWN_CA,
    21: _UNKNOWN_CA,
    23: "was revoked; issue a new one for it",
    26: "has the wrong extended key usage; issue one for both servers and clients",
    62: "does not name this host; connect by a name that it has, or issue one with this name",
    64: "does not name this address; connect by a name that it has, or issue one with this address",
}
"""The problem with the peer's certificate, for each verification code."""
_ENROLL_HINT = " (`edgewater enroll NAME` on the CA's machine, then `edgewater agent enroll` here)"
_MESSAGE_BY_REASON = {
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it wants a certificate and we showed none; set identity, or join with "
    "the line that `edgewater enroll` prints there",
    "SSLV3_ALERT_HANDSHAKE_FAILURE": "it wants a certificate and we showed none, or it is too old; set identity",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it does not accept our certificate; see that the clocks are right (sudo "
    "timedatectl set-ntp true), and that it names our host",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it does not accept our certificate; see its own log for the reason",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": (
        f"our certificate has expired; issue a new one for the identity folder{_ENROLL_HINT}"
    ),
    "SSLV3_ALERT_CERTIFICATE_REVOKED": (
        f"our certificate was revoked; issue a new one for the identity folder{_ENROLL_HINT}"
    ),
    "TLSV1_ALERT_UNKNOWN_CA": "it does not know our certificate's authority; add that to its authorities.pem, or get a "
    "certificate there: `edgewater enroll` prints how",
    "TLSV1_ALERT_PROTOCOL_VERSION": "it does not speak TLS 1.2 or newer; upgrade it",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it showed no certificate; give it an identity",
    "UNSUPPORTED_PROTOCOL": "it does not speak TLS 1.2 or newer; upgrade it",
}
"""The explanation of each `SSLError.reason`."""
_NO_TLS = "it speaks no TLS on this port; give both sides an identity, or neither"


class ServerRefusedError(ssl.SSLError):
    """A server's certificate is revoked, or is that of another service. The message has the next step.

    This is not an SSLCertVerificationError, because that is also a ValueError, which paho ignores while it writes.
    """

    reason = "CERTIFICATE_VERIFY_FAILED"

    def __str__(self) -> str:
        return str(self.args[0])


def explain_tls_error(error: Exception) -> str:
    """Return the cause and the next step for an error from a handshake, or from the first read after it."""
    if isinstance(error, ServerRefusedError):
        return str(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        problem = _MESSAGE_BY_VERIFY_CODE.get(error.verify_code)
        return f"its certificate {problem}" if problem else f"its certificate is not accepted: {error.verify_message}"
    reason = getattr(error, "reason", None) or ""
    if reason in _MESSAGE_BY_REASON:
        return _MESSAGE_BY_REASON[reason]
    if is_unexplained_refusal(error):
        return f"it refuses the connection ({reason.lower().replace('_', ' ')}); see its own log for the reason"
    if isinstance(error, (ssl.SSLError, ConnectionError)):
        # The peer sent non-TLS bytes or just disconnected, as servers without TLS do when they receive a handshake.
        return _NO_TLS
    return f"{getattr(error, 'strerror', None) or error}; check the address, and that it runs"


def is_unexplained_refusal(error: Exception) -> bool:
    """Return True if the peer has ended the handshake with an alert whose cause only its own log has."""
    reason = getattr(error, "reason", None) or ""
    return "ALERT" in reason and reason not in _MESSAGE_BY_REASON


def is_unknown_ca(error: Exception) -> bool:
    """Return True if the handshake failed because the peer's CA is not trusted."""
    return _MESSAGE_BY_VERIFY_CODE.get(getattr(error, "verify_code", 0)) == _UNKNOWN_CA


def is_without_tls(error: Exception) -> bool:
    """Return True if the handshake failed because the peer does not use TLS."""
    return explain_tls_error(error) == _NO_TLS
