"""Test the CA under a clock that jumps. The right time is the machine's, so that OpenSSL can judge the results."""

import contextlib
import random
import ssl
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.enrollment import client
from edgewater.errors import RejectError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.tls.certificate import is_revoked, parse_certificate_id
from edgewater.tls.identity import client_context, read_certificate_info, server_context
from edgewater.tls.join_token import JoinToken
from edgewater_server.console.access.remote_access import RemoteAccess
from edgewater_server.fleet.ca import x509
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.fleet.ca.rotation import RotationStep
from edgewater_server.fleet.ca.x509 import generate_key
from tests.support.fakes.identities import DAY_S, LIFE_S, TestedAuthority, request_for, route_enrollment_to_new_ca

YEAR_S = 365 * DAY_S


@pytest.fixture
def ca(tmp_path: Path) -> TestedAuthority:
    return TestedAuthority(tmp_path, int(time.time()))


def shake_hands(device: Path, broker: Path) -> None:
    """Raise SSLError unless the two identities accept each other."""
    to_device, to_broker = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context(device).wrap_bio(to_device, to_broker, server_hostname="localhost")
    server = server_context(broker).wrap_bio(to_broker, to_device, server_side=True)
    for side in (client, server):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    server.do_handshake()


@pytest.mark.parametrize("years", [1, 20, -1, -50])
def test_broker_recovers_and_enforces_a_revocation_made_under_the_wrong_clock(ca, tmp_path, years) -> None:
    folders, broker = CertificateFolders(ca.authority), tmp_path / "broker"
    folders.issue("service:mqtt", ["localhost"], broker, "", ca.now_s)
    pump, stolen = (ca.identity(tmp_path / name, name) for name in ("pump", "stolen"))

    wrong_s = ca.now_s + years * YEAR_S
    assert ca.authority.revoke("stolen", wrong_s) == 1
    problems = folders.refresh(wrong_s)
    assert ["set the clock" in problem for problem in problems] == ([True] if years == 20 else [])

    assert folders.refresh(ca.now_s) == []
    shake_hands(pump, broker)
    with pytest.raises(ssl.SSLError, match="revoked"):
        shake_hands(stolen, broker)


@pytest.mark.parametrize("years", [1, 20, -50])
def test_ca_that_was_created_under_a_wrong_clock_works_afterwards(tmp_path, years) -> None:
    ca = TestedAuthority(tmp_path, int(time.time()) + years * YEAR_S)
    folders = CertificateFolders(ca.authority)
    folders.issue("service:mqtt", ["localhost"], tmp_path / "broker", "", ca.now_s)
    trusted = ca.authority.authorities

    ca.now_s = int(time.time())
    assert folders.refresh(ca.now_s) == []
    shake_hands(ca.identity(tmp_path / "pump", "pump"), tmp_path / "broker")
    assert ca.authority.authorities == trusted


def test_certificates_that_a_late_clock_replaces_stay_valid(ca, tmp_path) -> None:
    folders, broker, pump = CertificateFolders(ca.authority), tmp_path / "broker", tmp_path / "pump"
    folders.issue("service:mqtt", ["localhost"], broker, "", ca.now_s)
    folders.issue("pump", [], pump, "", ca.now_s)

    folders.issue("service:mqtt", ["localhost", "new.example"], broker, "", 60)
    for unset_s in (60, 120, 180):
        assert folders.refresh(unset_s) == []

    shake_hands(pump, broker)
    assert len(ca.authority.store.certificates()) == 4


@pytest.mark.parametrize("years", [1, 20, -1])
def test_console_starts_under_a_wrong_clock_and_recovers_without_the_ca_service(tmp_path, monkeypatch, years) -> None:
    now_s = time.time()
    for clock_s in (now_s, now_s + years * YEAR_S, now_s):
        monkeypatch.setattr(time, "time", lambda clock_s=clock_s: clock_s)
        RemoteAccess(tmp_path, "127.0.0.1")

    certificate = read_certificate_info(tmp_path / "console")
    assert certificate.from_s < now_s < certificate.until_s


@contextlib.contextmanager
def date_as_earlier_releases(from_s: int) -> Iterator[None]:
    """Sign with `from_s` instead of 1970."""
    to_datetime = x509._to_datetime
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(x509, "_to_datetime", lambda seconds: to_datetime(seconds or from_s))
        yield


@pytest.mark.parametrize("name", ["service:mqtt", "service:controller", "service:console", "pump"])
def test_only_what_devices_verify_starts_in_1970_and_renewal_counts_from_the_issue(ca, tmp_path, name) -> None:
    folders, folder = CertificateFolders(ca.authority), tmp_path / "holder"
    folders.issue(name, [], folder, "", ca.now_s)

    is_backdated = x509.is_valid_from_1970((folder / "certificate.pem").read_text())
    assert is_backdated == (name in ("service:mqtt", "service:controller"))
    assert read_certificate_info(folder).time_at_fraction(2 / 3) == pytest.approx(ca.now_s + 60 * DAY_S, abs=300)
    for day, count in ((0, 1), (59, 1), (61, 2), (62, 2)):
        assert folders.refresh(ca.now_s + day * DAY_S) == []
        assert len(ca.authority.store.certificates()) == count


def test_root_list_and_broker_of_an_earlier_release_are_backdated_once(tmp_path) -> None:
    now_s, broker = int(time.time()) - DAY_S, tmp_path / "broker"
    with date_as_earlier_releases(now_s):
        ca = TestedAuthority(tmp_path, now_s)
        pump = ca.identity(tmp_path / "pump", "pump")
        folders = CertificateFolders(ca.authority)
        folders.issue("service:mqtt", ["localhost"], broker, "", now_s)

    assert folders.refresh(now_s) == folders.refresh(now_s) == []

    assert len(ca.authority.store.certificates("service:mqtt")) == 2
    assert x509.is_valid_from_1970((broker / "certificate.pem").read_text())
    assert x509.is_valid_from_1970(ca.authority.authorities)
    assert x509.read_revocation_list_date(ca.authority.revoked) == 0
    shake_hands(pump, broker)


def test_device_with_the_root_of_an_earlier_release_keeps_its_key_with_a_new_token(tmp_path, monkeypatch) -> None:
    def join_with_new_token() -> str:
        client.join(JoinToken(parse_mqtt_url("mqtts://localhost"), ca.token("*")), tmp_path / "identity", "pump")
        return (tmp_path / "identity" / "key.pem").read_text()

    with date_as_earlier_releases(YEAR_S):
        ca = route_enrollment_to_new_ca(tmp_path, monkeypatch)
        key = join_with_new_token()
    ca.authority.repair_dates(ca.now_s)

    assert join_with_new_token() == key
    assert x509.is_valid_from_1970((tmp_path / "identity" / "authorities.pem").read_text())


def test_token_from_the_future_is_refused_and_deletes_no_other(ca) -> None:
    good = ca.token("pump")
    future = ca.authority.create_token("*", (), good.url, DAY_S, ca.now_s + YEAR_S)

    with pytest.raises(RejectError, match="made at a later date"):
        ca.authority.enroll(future.secret, request_for(generate_key()), ca.now_s, "fan")
    assert ca.authority.enroll(good.secret, request_for(generate_key()), ca.now_s).certificate


def test_redating_refuses_certificates_that_are_valid_expired_replaced_or_foreign(ca, tmp_path) -> None:
    pem = ca.enrol("pump", generate_key()).certificate
    foreign = TestedAuthority(tmp_path / "other", ca.now_s + YEAR_S).enrol("pump", generate_key()).certificate
    for certificate, now_s in ((pem, ca.now_s), (pem, ca.now_s + YEAR_S), (foreign, ca.now_s), ("", 0)):
        with pytest.raises(RejectError):
            ca.authority.redate("pump", certificate, now_s)

    ca.now_s -= YEAR_S
    granted = ca.authority.redate("pump", pem, ca.now_s)
    assert ca.authority.redate("pump", pem, ca.now_s + DAY_S) == granted
    ca.renew(granted.certificate)
    with pytest.raises(RejectError):
        ca.authority.redate("pump", pem, ca.now_s)


@pytest.mark.parametrize("step", [RotationStep.SWITCH, RotationStep.DROP])
def test_rotation_leaves_an_expired_service_behind_only_once_a_device_confirms_the_clock(ca, step) -> None:
    ca.enrol("service:bridge", generate_key())
    ca.authority.rotate(ca.now_s)
    if step is RotationStep.DROP:
        ca.authority.rotate(ca.now_s, force=True)

    ca.now_s += YEAR_S
    with pytest.raises(StopError, match=r"service:bridge .*no device has confirmed this machine's clock"):
        ca.authority.rotate(ca.now_s)
    ca.authority.record_contact(ca.now_s)
    assert ca.authority.rotate(ca.now_s) is step


def test_revocations_and_tokens_last_until_they_really_expire_whatever_the_clock_does(ca, seed) -> None:
    generator = random.Random(seed)
    store, step_s = ca.authority.store, 5 * DAY_S
    issued = []
    for years in generator.sample([1, 20, -1], 3):
        for offset_s in [0] * generator.randint(2, 6) + [years * YEAR_S] * generator.randint(1, 40):
            ca.now_s += step_s
            store.delete_expired(ca.now_s + offset_s, step_s)
            ca.authority.update_revocation_lists(ca.now_s + offset_s)
            if offset_s == 0:
                pem = ca.enrol("stolen", generate_key()).certificate
                ca.authority.revoke("stolen", ca.now_s)
                token = ca.authority.create_token("pump", (), "https://localhost", 30 * DAY_S, ca.now_s)
                issued.append((ca.now_s, parse_certificate_id(ssl.PEM_cert_to_DER_cert(pem)), token))

            for issued_s, certificate, token in issued:
                assert ca.now_s >= issued_s + LIFE_S or is_revoked(certificate, ca.authority.revoked)
                assert ca.now_s >= issued_s + 30 * DAY_S or ca.authority.has_token(token.secret)

    for _ in range(3):
        ca.now_s += LIFE_S + 1
        store.delete_expired(ca.now_s, LIFE_S + 1)
    ca.authority.update_revocation_lists(ca.now_s)
    assert not any(is_revoked(certificate, ca.authority.revoked) for _, certificate, _ in issued)
    assert store.execute("SELECT * FROM tokens") == []
