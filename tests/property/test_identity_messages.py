"""Property tests for parsing enrollment tokens, certificates and signing requests, including corrupt ones."""

import contextlib
import ssl

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from edgewater.errors import DecodeError
from edgewater.tls.certificate import CertificateInfo, parse_certificate_info
from edgewater.tls.enrollment_messages import CertificateGrant, EnrollmentToken, EnrollRequest, decode
from edgewater_server.fleet.ca.x509 import (
    CertificateSigner,
    derive_public_key,
    extract_request_key,
    generate_ca,
    generate_key,
)
from tests.support.fakes.identities import request_for

NOW_S = 1_800_000_000
KEY, MADE = generate_ca(NOW_S, 3600)
SIGNER = CertificateSigner(KEY, MADE.pem)
PUBLIC = derive_public_key(generate_key())
PEM = SIGNER.issue("pump-7", ["a.example"], PUBLIC, NOW_S, 600).pem
REQUEST = request_for(generate_key())

tokens = st.builds(
    EnrollmentToken,
    st.from_regex(r"https://[a-z]{1,20}(\.[a-z]{1,10})?(:[1-9][0-9]{0,3})?", fullmatch=True),
    st.binary(min_size=32, max_size=32),
    st.binary(min_size=20, max_size=20),
)


@given(tokens, st.data())
@settings(max_examples=50)
def test_token_survives_line_breaks_and_is_rejected_without_being_shown_if_altered(
    token: EnrollmentToken, data: st.DataObject
) -> None:
    text = token.text()
    assert EnrollmentToken.read(f" {text[:50]}\n {text[50:]}\n") == token
    place = data.draw(st.integers(0, len(text) - 1))
    other = data.draw(st.sampled_from("Aaz09-_=+/!é"))
    for damaged in (text[:place] + other + text[place + 1 :], text[:place]):
        try:
            # The last character may have bits that say nothing.
            assert EnrollmentToken.read(damaged) == token
        except DecodeError as error:
            assert "edgewater-1-" + text[12:16] not in str(error)  # noqa: PT017 - either is right


@given(st.from_regex(r"[A-Za-z0-9_.-]{1,64}|service:[a-z]{1,20}", fullmatch=True), st.integers(10, 10**9))
@settings(max_examples=30)
def test_device_certificate_parser_reads_what_the_ca_wrote(name: str, life_s: int) -> None:
    made = CertificateSigner(*_long_authority()).issue(name, [], PUBLIC, NOW_S, life_s)
    assert parse_certificate_info(made.pem) == CertificateInfo(name, made.from_s, made.until_s)


def _long_authority() -> tuple[str, str]:
    key, made = generate_ca(NOW_S, 2 * 10**9)  # beyond 2050, where times are written in another way
    return key, made.pem


@given(st.binary(max_size=4), st.integers(0, 700), st.integers(0, 8))
def test_corrupt_certificates_and_requests_raise_only_expected_errors(bytes_in: bytes, place: int, out: int) -> None:
    der = ssl.PEM_cert_to_DER_cert(PEM)
    with contextlib.suppress(DecodeError):
        parse_certificate_info(ssl.DER_cert_to_PEM_cert(der[:place] + bytes_in + der[place + out :]))
    with contextlib.suppress(DecodeError):
        extract_request_key(REQUEST[:place] + bytes_in.decode("latin-1") + REQUEST[place + out :])


@pytest.mark.parametrize("kind", [EnrollRequest, CertificateGrant])
@given(data=st.binary(max_size=200))
@settings(max_examples=50)
def test_arbitrary_bytes_give_an_identity_message_or_decode_error(kind: type, data: bytes) -> None:
    with contextlib.suppress(DecodeError):
        decode(data, kind)
