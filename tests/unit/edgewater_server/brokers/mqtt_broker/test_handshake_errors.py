"""Test the broker's explanations of failed TLS handshakes."""

import ssl

import pytest

from edgewater_server.brokers.mqtt_broker.handshake_errors import explain_client_handshake_error


@pytest.mark.parametrize(
    ("code", "words"),
    [(9, "not valid yet; our clock says"), (10, "has expired"), (20, "from another CA"), (23, "was revoked")],
)
def test_openssl_verification_codes_are_explained(code: int, words: str) -> None:
    error = ssl.SSLCertVerificationError(1, "certificate verify failed")
    error.verify_code = code
    assert words in explain_client_handshake_error(error)
