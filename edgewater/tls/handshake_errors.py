"""Why a TLS connection was not made, in words for a person at either end of it, and what to do.

"Its" certificate is the other side's, "ours" the one of the folder `identity`. The codes are OpenSSL's: those of its
check of a certificate (x509_vfy.h), and the names of the alerts by which the other side says what it found.
"""

from __future__ import annotations

import ssl

__all__ = ["explained"]

_AUTHORITY = (
    "is of an authority that we do not know; add that to authorities.pem in the folder identity, or join with the line "
    "that `edgewater enroll` prints there"
)
_CHECKED = {
    7: _AUTHORITY,  # one of the same name, made anew
    9: "is not valid yet; set the clocks of both machines (sudo timedatectl set-ntp true)",
    10: "has expired; issue a new one for it",
    12: "cannot be checked, our revoked.pem has expired; fetch a new one",
    3: "cannot be checked, our revoked.pem is of another authority; fetch a new one",
    18: _AUTHORITY,
    19: _AUTHORITY,
    20: _AUTHORITY,
    21: _AUTHORITY,
    23: "was revoked; issue a new one for it",
    26: "is made for the other end of a connection; issue one for servers and clients",
    62: "does not name this host; connect by a name that it has, or issue one with this name",
    64: "does not name this address; connect by a name that it has, or issue one with this address",
}
"""Verify code -> what is wrong with its certificate."""
_ANEW = " (`edgewater enroll NAME` where the authority is, then `edgewater agent enroll` here)"
_TOLD = {
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it wants a certificate and we showed none; set identity, or join with "
    "the line that `edgewater enroll` prints there",
    "SSLV3_ALERT_HANDSHAKE_FAILURE": "it wants a certificate and we showed none, or it is too old; set identity",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it does not accept our certificate; see that the clocks are right (sudo "
    "timedatectl set-ntp true), and that it names our host",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it does not accept our certificate; see its own log for the reason",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": f"our certificate has expired; issue a new one for the folder identity{_ANEW}",
    "SSLV3_ALERT_CERTIFICATE_REVOKED": f"our certificate was revoked; issue a new one for the folder identity{_ANEW}",
    "TLSV1_ALERT_UNKNOWN_CA": "it does not know our certificate's authority; add that to its authorities.pem, or get a "
    "certificate there: `edgewater enroll` prints how",
    "TLSV1_ALERT_PROTOCOL_VERSION": "it does not speak TLS 1.2 or newer; upgrade it",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it showed no certificate; give it an identity",
    "UNSUPPORTED_PROTOCOL": "it does not speak TLS 1.2 or newer; upgrade it",
}
"""Reason -> what it means."""
_NO_TLS = "it speaks no TLS on this port; give both sides an identity, or neither"


def explained(error: Exception) -> str:
    """What is wrong, and the next step, for what a handshake (or the first read after one) raised."""
    if isinstance(error, ssl.SSLCertVerificationError):
        found = _CHECKED.get(error.verify_code)
        return f"its certificate {found}" if found else f"its certificate is not accepted: {error.verify_message}"
    reason = getattr(error, "reason", None) or ""
    if reason in _TOLD:
        return _TOLD[reason]
    if "ALERT" in reason:
        return f"it refuses the connection ({reason.lower().replace('_', ' ')}); see its own log for the reason"
    if isinstance(error, (ssl.SSLError, ConnectionError)):
        # Bytes that are no TLS, or an end without a word: servers without TLS take a handshake for damage.
        return _NO_TLS
    return f"{getattr(error, 'strerror', None) or error}; check the address, and that it runs"
