"""Send a further host's requests to the CA.

Limits: a response has at most _RESPONSE_BYTES_MAX bytes, and each network operation times out after TIMEOUT_S.
"""

import http.client
import ssl

import msgspec

from edgewater.errors import DecodeError, RetryError, StopError
from edgewater.tls.certificate_names import CA_SERVICE
from edgewater.tls.enrollment_messages import (
    RESPONSE_BYTES_MAX,
    CertificateGrant,
    CertificateRefusal,
    EnrollmentToken,
    certificate_fingerprint,
    decode,
    encode,
    parse_ca_url,
)
from edgewater.tls.server_check import ServerCheck
from edgewater_server.fleet.ca.host_messages import HostRetiredError

TIMEOUT_S = 10.0
_RESPONSE_BYTES_MAX = 4 * RESPONSE_BYTES_MAX
"""Beside the revocation lists, a response can have all password hashes and the names of all devices."""
_PEM_END = "-----END CERTIFICATE-----\n"


def ask_ca[T](context: ssl.SSLContext, url: str, path: str, request: msgspec.Struct | None, kind: type[T]) -> T:
    """POST `request`, or send a GET if it is None. Raise StopError for a refusal, and otherwise RetryError."""
    host, port = parse_ca_url(url)
    # A server with a single port tells these requests from MQTT by the protocol that they announce.
    context.set_alpn_protocols(["http/1.1"])
    connection = http.client.HTTPSConnection(host, port, timeout=TIMEOUT_S, context=context)
    try:
        if request is None:
            connection.request("GET", path)
        else:
            connection.request("POST", path, encode(request))
        response = connection.getresponse()
        data = response.read(_RESPONSE_BYTES_MAX)
        if response.status == http.client.OK:
            return decode(data, kind)
        reason = decode(data, CertificateRefusal).reason
    except ssl.SSLError as error:
        raise RetryError(f"the secure connection to the first host's CA at {url} failed: {error}") from None
    except (OSError, http.client.HTTPException, DecodeError) as error:
        reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
        raise RetryError(
            f"the first host's CA at {url} does not answer: {reason}; check that `edgewater up` runs there, and that "
            f"a firewall lets port {port} through"
        ) from None
    finally:
        connection.close()

    if response.status == http.client.GONE:
        raise HostRetiredError(reason)
    raise StopError(f"the first host's CA at {url} refuses: {reason}")


def create_pinned_context(token: EnrollmentToken) -> ssl.SSLContext:
    """Return a context that accepts only the server of the CA that has the token's fingerprint."""
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    authorities = ask_ca(unverified, token.url, "/authorities", None, CertificateGrant).authorities

    for pem in authorities.split(_PEM_END)[:-1]:
        try:
            der = ssl.PEM_cert_to_DER_cert(pem + _PEM_END)
        except ValueError:
            continue
        if certificate_fingerprint(der) == token.fingerprint:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(cadata=der)
            ServerCheck(CA_SERVICE, ()).install(context)
            return context

    raise StopError(
        f"{token.url} is not the CA that made this line; the connection may be intercepted, or the CA has changed: "
        "run `edgewater enroll` on the first host again"
    )
