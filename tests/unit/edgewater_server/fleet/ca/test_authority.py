"""Test enrollment, renewal, revocation and rotation in the CA, with simulated time."""

import sqlite3
import ssl
from pathlib import Path

import pytest

from edgewater.errors import DecodeError, RejectError, StopError
from edgewater.tls.certificate import parse_certificate_info
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.rotation import RotationStep
from edgewater_server.fleet.ca.x509 import generate_key, parse_certificate
from tests.support.fakes.identities import DAY_S, LIFE_S, TestedAuthority, request_for


@pytest.fixture
def place(tmp_path: Path) -> TestedAuthority:
    """Create a new CA."""
    return TestedAuthority(tmp_path)


class TestEnrolling:
    def test_certificate_has_the_tokens_name_whatever_the_request_says(self, place: TestedAuthority) -> None:
        holder = parse_certificate_info(place.enrol("pump-7", generate_key()).certificate)
        assert holder.name == "pump-7"
        assert place.now_s - 300 <= holder.from_s < place.now_s
        assert holder.until_s == place.now_s + LIFE_S

    def test_joining_does_not_read_the_certificates_of_other_devices(self, place: TestedAuthority) -> None:
        store, secret, others = place.authority.store, place.token("*").secret, 1000
        with store.transaction():
            for number in range(others):
                store.execute("INSERT INTO certificates (serial, name) VALUES (?, ?)", str(number), f"fan-{number}")
        instructions: list[int] = []
        store._connection.set_progress_handler(lambda: instructions.append(1), 1)
        place.authority.enroll(secret, request_for(generate_key()), place.now_s, "pump-7")
        assert 0 < len(instructions) < others

    def test_used_token_returns_the_same_certificate_for_the_same_key_and_rejects_another(
        self, place: TestedAuthority
    ) -> None:
        secret, key = place.token("pump-7").secret, generate_key()
        first = place.authority.enroll(secret, request_for(key), place.now_s)
        assert place.authority.enroll(secret, request_for(key), place.now_s + 60) == first
        with pytest.raises(RejectError, match="was used already"):
            place.authority.enroll(secret, request_for(generate_key()), place.now_s)

    def test_expired_token_is_rejected_even_for_the_key_that_used_it(self, place: TestedAuthority) -> None:
        secret, request = place.token("pump-7").secret, request_for(generate_key())
        place.authority.enroll(secret, request, place.now_s + 3599)
        with pytest.raises(RejectError, match=r"expired on 2027-01-15 09:00 UTC; .*edgewater enroll pump-7"):
            place.authority.enroll(secret, request, place.now_s + 3600)

    def test_invalid_signing_request_leaves_the_token_unused(self, place: TestedAuthority) -> None:
        secret = place.token("pump-7").secret
        for wrong in ("", "hello", request_for(generate_key()).replace("M", "N")):
            with pytest.raises(DecodeError):
                place.authority.enroll(secret, wrong, place.now_s)
        assert place.authority.enroll(secret, request_for(generate_key()), place.now_s)

    @pytest.mark.parametrize("name", ["", "..", "pump 7", "service:", "service:Bridge", "ca:x", "a" * 65, "pump/7"])
    def test_invalid_name_is_rejected(self, name: str, place: TestedAuthority) -> None:
        with pytest.raises(RejectError):
            place.token(name)

    def test_database_is_private_and_stores_no_token_secret(self, place: TestedAuthority) -> None:
        secret = place.token("pump-7").secret
        file = place.authority.directory / "authority.sqlite"
        assert secret not in file.read_bytes()
        assert file.stat().st_mode & 0o777 == 0o600
        assert place.authority.directory.stat().st_mode & 0o777 == 0o700


class TestRenewing:
    def test_certificate_is_renewed_once_after_two_thirds_of_its_lifetime(self, place: TestedAuthority) -> None:
        old = place.enrol("pump-7", generate_key()).certificate
        place.now_s += 59 * DAY_S
        assert place.renew(old).certificate == ""
        place.now_s += DAY_S
        new = place.renew(old).certificate
        assert parse_certificate_info(new).until_s == place.now_s + LIFE_S
        assert place.renew(old).certificate == new, "the answer may have been lost"
        assert place.renew(new).certificate == ""

    def test_renewed_certificate_keeps_its_hosts(self, place: TestedAuthority) -> None:
        old = place.enrol("service:mqtt", generate_key(), "mqtt.example", "10.0.0.5").certificate
        place.now_s += 61 * DAY_S
        new = place.renew(old).certificate
        assert new != old
        assert parse_certificate(ssl.PEM_cert_to_DER_cert(new)).hosts == ("mqtt.example", "10.0.0.5")

    def test_revoked_name_needs_a_new_token_and_key(self, place: TestedAuthority) -> None:
        key = generate_key()
        old, token = place.enrol("pump-7", key).certificate, place.token("pump-7")
        assert place.authority.revoke("pump-7", place.now_s) == 1
        with pytest.raises(RejectError, match="pump-7 was revoked"):
            place.renew(old)
        with pytest.raises(RejectError, match="not known"):
            place.authority.enroll(token.secret, request_for(key), place.now_s)
        with pytest.raises(RejectError, match="the key was revoked"):
            place.enrol("pump-7", key)
        assert place.enrol("pump-7", generate_key()).certificate
        with pytest.raises(RejectError, match="pump-8 has no certificate"):
            place.authority.revoke("pump-8", place.now_s)

    def test_restored_database_recognizes_a_certificate_issued_after_the_backup(
        self, place: TestedAuthority, tmp_path: Path
    ) -> None:
        copy = tmp_path / "copy"
        copy.mkdir()
        with (
            sqlite3.connect(copy / "authority.sqlite") as backup,
            sqlite3.connect(place.authority.directory / "authority.sqlite") as present,
        ):
            present.backup(backup)
        backup.close()
        present.close()
        later = place.enrol("pump-7", generate_key()).certificate
        place.authority.close()
        place.authority = CertificateAuthority(copy)
        place.now_s += 61 * DAY_S
        assert place.renew(later).certificate
        assert place.authority.revoke("pump-7", place.now_s) == 2


class TestRotating:
    def test_each_step_waits_until_all_clients_have_followed_the_previous_one(self, place: TestedAuthority) -> None:
        old = place.enrol("pump-7", generate_key()).certificate
        one = place.authority.authorities
        assert place.authority.rotate(place.now_s) is RotationStep.ANNOUNCE
        assert place.renew(old, trusts=one).authorities.count("BEGIN") == 2
        with pytest.raises(StopError, match=r"do not trust the new CA.*: pump-7\. Revoke"):
            place.authority.rotate(place.now_s)
        assert place.renew(old).certificate == "", "now it says that it trusts both"
        assert place.authority.rotate(place.now_s) is RotationStep.SWITCH
        new = place.renew(old).certificate
        with pytest.raises(StopError, match=r"have certificates of the old CA.*: pump-7"):
            place.authority.rotate(place.now_s)
        assert place.renew(new).certificate == ""
        assert place.authority.rotate(place.now_s) is RotationStep.DROP
        assert place.authority.authorities.count("BEGIN") == 1
        assert place.authority.revoked.count("BEGIN") == 1
        assert one not in place.authority.authorities

    def test_unused_token_for_the_old_ca_blocks_the_drop_unless_forced(self, place: TestedAuthority) -> None:
        place.authority.rotate(place.now_s)
        place.authority.rotate(place.now_s)
        place.token("pump-7")
        with pytest.raises(StopError, match=r"tokens that name the old CA.*pump-7"):
            place.authority.rotate(place.now_s)
        assert place.authority.rotate(place.now_s, force=True) is RotationStep.DROP

    def test_each_server_of_a_service_must_renew_separately(self, place: TestedAuthority) -> None:
        certificates = [place.enrol("service:bridge", generate_key()).certificate for _ in range(2)]
        place.authority.rotate(place.now_s)
        for certificate in certificates:
            place.renew(certificate)
        place.authority.rotate(place.now_s)
        place.renew(place.renew(certificates[1]).certificate)
        with pytest.raises(StopError, match="service:bridge"):
            place.authority.rotate(place.now_s)


def test_creating_a_second_ca_or_opening_a_missing_one_is_an_error(place: TestedAuthority) -> None:
    with pytest.raises(StopError, match=r"a CA in .* already"):
        CertificateAuthority.create(place.authority.directory, LIFE_S, place.now_s)
    with pytest.raises(StopError, match="edgewater ca init"):
        CertificateAuthority(place.authority.directory / "none")
