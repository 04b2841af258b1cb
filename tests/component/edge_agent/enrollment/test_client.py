"""Enrollment and renewal on the device: the requests, the files, and power failures."""

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from edge_agent.enrollment import client, openssl
from edge_agent.enrollment.client import enroll, renew
from edgewater.errors import StopError
from edgewater.tls.enrollment_messages import CertificateGrant
from edgewater.tls.identity import client_context, read_certificate_info
from tests.support.fakes.identities import DAY_S, LIFE_S, TestedAuthority, route_enrollment_to_new_ca
from tests.support.required import requires


class PowerCut(BaseException):
    """A simulated power failure."""


@pytest.fixture
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TestedAuthority:
    """A CA that devices reach without a network. Keys and signing requests are generated in this process."""
    return route_enrollment_to_new_ca(tmp_path, monkeypatch)


def cuts(monkeypatch: pytest.MonkeyPatch, identity: Path, run: Callable[[], object]) -> Iterator[None]:
    """Repeat `run` with a power failure before its first disk write, its second and so on, until it completes.

    Each attempt starts from the original identity folder.
    """
    before = shutil.copytree(identity, identity.with_name("before"))
    left = 0

    def cutting(call: Callable[..., Any]) -> Callable[..., Any]:
        def change(*arguments: Any, **options: Any) -> Any:
            nonlocal left
            left -= 1
            if left < 0:
                raise PowerCut
            return call(*arguments, **options)

        return change

    for number in range(200):
        shutil.rmtree(identity)
        shutil.copytree(before, identity)
        left = number
        with monkeypatch.context() as patched:
            patched.setattr(os, "fsync", lambda _: None)
            for name in ("replace", "fsync", "rmdir", "mkdir"):
                patched.setattr(os, name, cutting(getattr(os, name)))
            try:
                run()
            except PowerCut:
                pass
            else:
                assert number >= 9
                return
        yield
    raise AssertionError("it never went through")


def test_power_failure_during_enrollment_leaves_the_old_or_new_identity_and_the_token_valid(
    place: TestedAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    identity = tmp_path / "identity"
    enroll(place.token("old").text(), identity)
    text, names = "", []

    def run() -> None:
        nonlocal text
        text = place.token("new").text()
        enroll(text, identity)

    for _ in cuts(monkeypatch, identity, run):
        client_context(identity)
        names.append(read_certificate_info(identity).name)
        assert enroll(text, identity).name == "new"
        client_context(identity)
        assert not list(identity.glob("next/*"))
    assert sorted(names, reverse=True) == names, "from one moment on it is the new one"
    assert set(names) == {"old", "new"}
    assert (identity / "key.pem").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("days", [61, 365])
def test_power_failure_during_renewal_leaves_consistent_files(
    place: TestedAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, days: int
) -> None:
    """At every point, the certificate's issuer must be trusted and must have a revocation list."""
    identity = tmp_path / "identity"
    enroll(place.token("pump-7").text(), identity)
    key = (identity / "key.pem").read_text()
    place.now_s += days * DAY_S
    for _ in range(2):
        place.authority.rotate(place.now_s, force=True)
    for _ in cuts(monkeypatch, identity, lambda: renew(identity)):
        client_context(identity)
        shown, trusted = (
            x509.load_pem_x509_certificates((identity / name).read_bytes())
            for name in ("certificate.pem", "authorities.pem")
        )
        lists = (identity / "revoked.pem").read_bytes().split(b"-----BEGIN")[1:]
        listed = {x509.load_pem_x509_crl(b"-----BEGIN" + one).issuer for one in lists}
        assert shown[0].issuer in {one.subject for one in trusted} <= listed
    assert read_certificate_info(identity).until_s == place.now_s + LIFE_S
    assert (identity / "authorities.pem").read_text() == place.authority.authorities
    assert (identity / "key.pem").read_text() == key
    assert [path.name for path in identity.iterdir() if path.name.startswith(".")] == [".gitignore"]


def test_renewing_an_expired_certificate_of_a_service_fails_with_advice(place: TestedAuthority, tmp_path: Path) -> None:
    identity = tmp_path / "identity"
    enroll(place.token("service:bridge").text(), identity)
    place.now_s += LIFE_S
    with pytest.raises(
        StopError, match=r"expired on 2027-04-15 .* `edgewater enroll service:bridge` .* agent enroll TOKEN"
    ):
        renew(identity)
    enroll(place.token("service:bridge").text(), identity)
    assert renew(identity).until_s == place.now_s + LIFE_S


def test_server_with_another_fingerprint_never_receives_the_token(
    place: TestedAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = place.token("pump-7")
    other = TestedAuthority(tmp_path / "other").authority.authorities
    asked = []

    def ask(_context: object, _url: str, path: str, _body: object, _proxy: None) -> CertificateGrant:
        asked.append(path)
        return CertificateGrant("", other, "")

    monkeypatch.setattr(client, "_ask", ask)
    with pytest.raises(StopError, match="is not the authority that made this token") as raised:
        enroll(token.text(), tmp_path / "identity")
    assert asked == ["/authorities"]
    assert token.text() not in str(raised.value)


def test_openssl_creates_an_acceptable_request_or_is_reported_as_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requires("openssl")
    key = tmp_path / "key.pem"
    key.write_text(openssl.make_key())
    place = TestedAuthority(tmp_path)
    request = openssl.make_request(key)
    assert place.authority.enroll(place.token("pump-7").secret, request, place.now_s).certificate
    key.write_text("damaged")
    with pytest.raises(StopError, match="openssl req failed"):
        openssl.make_request(key)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(StopError, match="apt-get install openssl"):
        openssl.make_key()
