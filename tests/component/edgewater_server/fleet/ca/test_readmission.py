"""Renewal after expiry, between the real client and the real HTTPS server. Certificates are issued in the past."""

import shutil
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import lake
from edge_agent.enrollment import client
from edge_agent.enrollment.client import renew
from edge_agent.enrollment.openssl import sign
from edgewater.cli.main import main
from edgewater.errors import RejectError, RetryError, StopError
from edgewater.tls.enrollment_messages import ReadmitRequest, build_readmission_statement
from edgewater.tls.http_proxy import parse_proxy
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.identity_files import CERTIFICATE, KEY, PROXY, RENEWAL
from edgewater_server.fleet.ca.authority import ANY_DEVICE
from edgewater_server.fleet.ca.database import DATABASE, CaDatabase
from edgewater_server.fleet.ca.https_server import CaServer
from edgewater_server.fleet.ca.readmission import readmit
from edgewater_server.fleet.ca.reports import describe_ca, format_ca_description
from edgewater_server.fleet.ca.sensor_enrollment import enroll_sensor
from edgewater_server.fleet.ca.server_certificate import CaServerCertificate
from edgewater_server.fleet.ca.settings import CaSettings
from edgewater_server.fleet.ca.x509 import generate_key
from tests.support.fakes.identities import DAY_S, LIFE_S, TestedAuthority, request_for
from tests.support.required import requires
from tests.support.services.proxies import PROXY_PASSWORD, run_tinyproxy

YEAR_S = 365 * DAY_S


class Site(TestedAuthority):
    """A CA whose manual clock starts two years ago. Its server uses the real clock."""

    def __init__(self, directory: Path) -> None:
        self.today_s = int(time.time())
        super().__init__(directory, self.today_s - 2 * YEAR_S)
        self.directory = directory
        self.certificate = CaServerCertificate(self.authority, lambda: ["127.0.0.1"])
        self.server = CaServer(self.authority, self.certificate, CaSettings(port=0))
        self.pump = self.add("pump", "pump-7")

    def add(self, folder: str, name: str) -> Path:
        identity = self.identity(self.directory / folder, name)
        (identity / RENEWAL).write_text(f"https://127.0.0.1:{self.server.port}\n")
        return identity

    def renew_in_time(self, identity: Path) -> None:
        """Let 61 days pass, after which the device renews and uses its new certificate."""
        self.now_s += 61 * DAY_S
        successor = self.renew((identity / CERTIFICATE).read_text()).certificate
        (identity / CERTIFICATE).write_text(successor)
        self.renew(successor)

    def clean_up(self) -> None:
        for _ in range(3):
            self.authority.store.delete_expired(self.today_s, LIFE_S)

    def reopen(self) -> None:
        self.authority.store.close()
        self.authority.store = CaDatabase(self.authority.directory)

    def assert_returns(self, identity: Path) -> None:
        key = (identity / KEY).read_text()
        assert self.today_s <= renew(identity).until_s - LIFE_S <= time.time()
        assert (identity / KEY).read_text() == key

    def assert_refused(self, identity: Path, reason: str) -> None:
        before = self.authority.store.certificates()
        with pytest.raises(StopError, match=f"expired on .*{reason}.* `edgewater agent enroll TOKEN --identity"):
            renew(identity)
        assert self.authority.store.certificates() == before

    def join(self, name: str) -> None:
        token = self.authority.create_token(ANY_DEVICE, (), "https://localhost", DAY_S, self.today_s)
        self.authority.enroll(token.secret, request_for(generate_key()), self.today_s, name)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    requires("openssl")
    site = Site(tmp_path)
    with site.server, closing(site.authority):
        thread = threading.Thread(target=site.server.serve_forever, args=(0.005,))
        thread.start()
        yield site
        site.server.shutdown()
        thread.join()


def make_proof(identity: Path, key_folder: Path | None = None) -> ReadmitRequest:
    certificate = (identity / CERTIFICATE).read_text()
    signature = sign((key_folder or identity) / KEY, build_readmission_statement(certificate))
    return ReadmitRequest(read_certificate_info(identity).name, certificate, signature)


def test_device_returns_after_the_cleanup_which_keeps_two_of_its_records(site: Site) -> None:
    site.add("bridge", "service:bridge")
    for _ in range(4):
        site.renew_in_time(site.pump)
    site.clean_up()
    assert [certificate.name for certificate in site.authority.store.certificates()] == ["pump-7"] * 2
    listing = format_ca_description(describe_ca(site.authority, site.today_s), site.today_s)
    assert listing.splitlines()[-1].startswith("pump-7")
    assert listing.endswith("expired, may come back\n")

    site.assert_returns(site.pump)
    assert describe_ca(site.authority, site.today_s)["expired"] == []
    assert site.authority.store.absent_devices(site.today_s) == []


def test_repeated_proof_gets_the_same_certificate_and_survives_a_lost_response(site: Site) -> None:
    proof = make_proof(site.pump)
    lost = readmit(site.authority, proof, site.now_s + YEAR_S)
    assert lost.certificate
    assert readmit(site.authority, proof, site.now_s + YEAR_S + DAY_S) == lost

    site.clean_up()
    site.assert_returns(site.pump)
    assert readmit(site.authority, proof, int(time.time())).certificate == (site.pump / CERTIFICATE).read_text()
    site.authority.revoke("pump-7", site.today_s)
    with pytest.raises(RejectError, match="was revoked"):
        readmit(site.authority, proof, site.today_s)


def test_proof_needs_the_key_the_name_and_the_statement(site: Site) -> None:
    fan = site.add("fan", "fan")
    proof = make_proof(site.pump)
    other_signature = sign(site.pump / KEY, proof.certificate.encode())
    for wrong, reason in (
        (make_proof(site.pump, key_folder=fan), "not signed"),
        (ReadmitRequest("pump-7", proof.certificate, other_signature), "not signed"),
        (ReadmitRequest("pump-7", proof.certificate, b""), "not signed"),
        (ReadmitRequest("fan", proof.certificate, proof.signature), "not on record"),
        (ReadmitRequest("pump-7", "no certificate", proof.signature), "not on record"),
    ):
        with pytest.raises(RejectError, match=reason):
            readmit(site.authority, wrong, site.today_s)
    assert len(site.authority.store.certificates()) == 2


@pytest.mark.parametrize("name", ["service:bridge", "user:anna"])
def test_only_devices_return(site: Site, name: str) -> None:
    with pytest.raises(RejectError, match=f"{name} is not a device"):
        readmit(site.authority, make_proof(site.add("other", name)), site.today_s)


@pytest.mark.parametrize("revoked_after_s", [DAY_S, YEAR_S])
def test_revocation_before_or_after_expiry_outlasts_the_cleanup_and_frees_the_name(
    site: Site, revoked_after_s: int, caplog: pytest.LogCaptureFixture
) -> None:
    assert site.authority.revoke("pump-7", site.now_s + revoked_after_s) == 1
    site.clean_up()
    site.assert_refused(site.pump, "was revoked on .*`edgewater enroll pump-7`")
    site.join("pump-7")
    site.assert_refused(site.pump, "was revoked")
    assert caplog.text.count("an expired certificate is not renewed") == 1


def test_only_the_newest_key_returns_even_if_the_older_one_renewed_last(site: Site) -> None:
    new_pump = site.add("new", "pump-7")
    for _ in range(2):
        site.renew_in_time(site.pump)
    site.clean_up()
    site.assert_refused(site.pump, "was replaced by a machine with a newer key")
    site.assert_returns(new_pump)


def test_name_of_an_absent_device_is_reserved(site: Site) -> None:
    site.clean_up()
    with pytest.raises(RejectError, match="the name of another machine"):
        site.join("pump-7")
    with pytest.raises(RejectError, match="the name of a machine with a certificate"):
        enroll_sensor(site.authority, "pump-7", site.today_s)


def test_erased_device_returns_a_retired_one_waits_and_a_removed_one_stays_out(site: Site) -> None:
    def run(*words: str) -> None:
        assert main(["devices", *words, "--dir", str(site.directory)]) == 0

    fan = site.add("fan", "fan")
    (site.directory / "run").mkdir()
    site.assert_returns(site.add("lamp", "lamp"))  # A CA may have a run directory and no lake.
    (site.directory / "lake").mkdir()
    site.assert_refused(site.pump, "cannot tell now whether pump-7 is retired")

    lake.open(site.directory / "lake", create=True).close()
    run("erase", "pump-7", "--yes")
    run("set", "pump-7", "expected=retired", "--new")
    site.assert_refused(site.pump, "is retired; .*expected=yes")
    run("set", "pump-7", "expected=no")
    site.assert_returns(site.pump)

    run("remove", "fan", "--yes")
    run("set", "fan", "expected=yes")
    site.assert_refused(fan, "was revoked")


def test_restored_ca_refuses_what_its_backup_lacks(site: Site) -> None:
    database = site.authority.directory / DATABASE
    backup = shutil.copy(database, site.directory / "backup")
    fan = site.add("fan", "fan")
    site.now_s = site.today_s - DAY_S
    successor = readmit(site.authority, make_proof(site.pump), site.now_s).certificate
    shutil.copy(backup, database)
    site.reopen()

    site.assert_refused(fan, "not on record")
    site.authority.revoke("pump-7", site.now_s)
    with pytest.raises(RejectError, match="was revoked"):
        site.renew(successor)


@pytest.mark.parametrize("clock_error_s", [0, -10 * YEAR_S])
def test_certificate_that_expired_before_the_upgrade_needs_a_token(
    site: Site, monkeypatch: pytest.MonkeyPatch, clock_error_s: int
) -> None:
    site.now_s += YEAR_S
    fan = site.add("fan", "fan")
    with closing(sqlite3.connect(site.authority.directory / DATABASE)) as database:
        for column in ("outlasts_expiry", "archived"):
            database.execute(f"ALTER TABLE certificates DROP COLUMN {column}")
    with monkeypatch.context() as patched:
        patched.setattr(time, "time", lambda: site.now_s + clock_error_s)
        site.reopen()

    site.assert_refused(site.pump, "before the server was upgraded")
    site.assert_returns(fan)
    site.join("pump-7")


def test_contact_corrects_an_upgrade_under_a_clock_that_was_ahead(site: Site) -> None:
    site.authority.store.execute("UPDATE certificates SET outlasts_expiry = 0")
    site.renew((site.pump / CERTIFICATE).read_text())
    site.assert_returns(site.pump)


def test_rotation_waits_for_an_absent_device_which_then_follows_it(site: Site) -> None:
    authority = site.authority
    authority.record_contact(site.today_s)
    authority.rotate(site.today_s)
    for force in (True, False):
        with pytest.raises(StopError, match=r"not yet: .*: pump-7\. Revoke"):
            authority.rotate(site.today_s)
        if force:
            authority.rotate(site.today_s, force=True)

    site.assert_returns(site.pump)
    authority.rotate(site.today_s)
    assert [certificate.authority for certificate in authority.active_certificates(site.today_s)] == authority.trusted


def test_device_that_a_forced_rotation_left_behind_is_told_so(site: Site) -> None:
    for _ in range(3):
        site.authority.rotate(site.today_s, force=True)
    with pytest.raises(RetryError, match=r"if its CA was replaced .* make a token"):
        renew(site.pump)
    with pytest.raises(RejectError, match="has dropped"):
        readmit(site.authority, make_proof(site.pump), site.today_s)
    site.join("pump-7")


class ShiftedTime:
    """Stands in for the module `time` in one module, so that only one side has a wrong clock."""

    def __init__(self, shift_s: int) -> None:
        self._shift_s = shift_s

    def time(self) -> float:
        return time.time() + self._shift_s


@pytest.mark.parametrize("lag_s", [DAY_S, 80 * DAY_S, 50 * YEAR_S])
def test_device_whose_late_clock_hides_the_expiry_returns(
    site: Site, lag_s: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.now_s = site.today_s - LIFE_S - 3600
    fan = site.add("fan", "fan")
    monkeypatch.setattr(client, "time", ShiftedTime(-lag_s))
    site.assert_returns(fan)


def test_refusal_is_final_although_a_late_clock_hides_the_expiry(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.authority.revoke("pump-7", site.today_s)
    monkeypatch.setattr(client, "time", ShiftedTime(-50 * YEAR_S))
    with pytest.raises(StopError, match="was revoked"):
        renew(site.pump)


def test_device_whose_early_clock_feigns_the_expiry_keeps_its_certificate(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.now_s = site.today_s
    fan = site.add("fan", "fan")
    before = read_certificate_info(fan)
    monkeypatch.setattr(client, "time", ShiftedTime(YEAR_S))
    assert renew(fan) == before


def test_device_that_was_readmitted_during_a_jump_of_the_clock_recovers(site: Site) -> None:
    future = readmit(site.authority, make_proof(site.pump), site.today_s + YEAR_S)
    (site.pump / CERTIFICATE).write_text(future.certificate)
    holder = renew(site.pump)
    assert holder.from_s <= time.time() < holder.until_s


def test_wrong_host_name_gives_no_time_and_is_not_blamed_on_the_clock(site: Site) -> None:
    (site.pump / RENEWAL).write_text(f"https://localhost:{site.server.port}\n")
    with pytest.raises(RetryError, match=r"mismatch[^;]*; on the server, set `url` in \[ca\][^;]*$"):
        client.fetch_ca_time(site.pump)


def test_proof_is_not_sent_to_a_server_of_another_ca(site: Site, tmp_path: Path) -> None:
    stranger = TestedAuthority(tmp_path / "stranger", site.now_s).identity(tmp_path / "fan", "fan")
    shutil.copy(site.pump / RENEWAL, stranger)
    with pytest.raises(RetryError, match="its certificate is not accepted"):
        renew(stranger)


def test_device_returns_through_a_proxy_which_the_command_remembers(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    command = ["agent", "renew", "--identity", str(site.pump)]
    with run_tinyproxy(site.directory, site.server.port) as url:
        assert renew(site.pump, parse_proxy(url)).until_s > site.today_s
        assert main(command) == 0
    assert parse_proxy(client.read_last_proxy_url(site.pump)) == parse_proxy(url)
    assert (site.pump / PROXY).stat().st_mode & 0o777 == 0o600
    assert f"/{PROXY}" in (site.pump / ".gitignore").read_text()

    assert main(command) != 0
    error = capsys.readouterr().err
    assert "cannot be reached" in error
    assert PROXY_PASSWORD not in error
    assert main([*command, "--proxy", ""]) == main(command) == 0
