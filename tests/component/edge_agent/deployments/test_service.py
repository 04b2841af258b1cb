"""Which desired states a device accepts, with the real openssl, and when it reports."""

import errno
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from edge_agent.deployments.service import FALLBACK_REPORTED_S, NONCE_LIFE_S, DeploymentService
from edge_agent.settings import AgentSettings, validate_agent_settings
from edgewater.errors import SettingsError
from edgewater.protocol import deployments as protocol
from edgewater.protocol.deployments import ChunkRequest, DesiredDeployment, DesiredState, Report, SignedState
from edgewater.system.clock import ManualClock
from tests.support.fakes.deployed_device import NAME, FakeSupervisor, ReleaseServer
from tests.support.fakes.identities import DAY_S, TestedAuthority
from tests.support.faults.failing_files import Call, watch_files
from tests.support.required import requires
from tests.support.wait import until


class World:
    """A device, and the link and controller that the test plays for it."""

    connected = is_healthy = True
    problem = ""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ca = TestedAuthority(folder, int(time.time()) - 2 * DAY_S)
        self.controller = self.ca.identity(folder / "controller", "service:controller")
        self.identity = self.ca.identity(folder / "identity", "pump-7")
        self.files = ReleaseServer()
        self.clock = ManualClock()
        self.supervisor = FakeSupervisor(self.clock)
        self.reports: list[Report] = []
        self.service = self.start(identity=str(self.identity))
        self.service.poll()

    def start(self, **settings: Any) -> DeploymentService:
        all_settings = AgentSettings(dir=self.folder, accept_deployments=True, **settings)
        return DeploymentService(all_settings, cast("Any", self.supervisor), cast("Any", self), self.clock)

    def poll(self, now_s: float) -> None:
        """The link has nothing to do."""

    def on_subscription_result(self, refused: str) -> None:
        assert not refused

    def send(self, message: Report | ChunkRequest) -> None:
        decoded = protocol.decode_from_device(protocol.encode(message))
        if isinstance(decoded, Report):
            self.reports.append(decoded)
        else:
            self.service.on_message(protocol.encode(self.files.answer(decoded)))

    def sign(
        self, signer: Path | None = None, device: str = "pump-7", is_removed: bool = False, **fields: Any
    ) -> SignedState:
        signer = signer or self.controller
        release = None if is_removed else self.files.add_release({"boiler.py": b"# good"})
        entry = DesiredDeployment(NAME, 1, release, **fields)
        state, nonce = protocol.encode(DesiredState("one", (entry,))), self.reports[-1].nonce
        key = load_pem_private_key((signer / "key.pem").read_bytes(), None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        signature = key.sign(protocol.bytes_to_sign(device, nonce, state), ec.ECDSA(hashes.SHA256()))
        return SignedState(nonce, state, signature, (signer / "certificate.pem").read_text())

    def step(self, seconds: float = 1) -> Report:
        self.clock.advance(seconds)
        self.service.poll()
        return self.reports[-1]

    def deliver(self, signed: SignedState) -> Report:
        """Return the first report that shows a problem or a running deployment."""
        self.service.on_message(protocol.encode(signed))
        until(lambda: self.step().problem or any(item.verdict for item in self.reports[-1].deployments))
        return self.reports[-1]

    def assert_refused(self, signed: SignedState, reason: str) -> None:
        report = self.deliver(signed)
        assert reason in report.problem
        expected = {"problem": report.problem, "state_id": "", "controller_answered": False, "deployments": []}
        assert self.service.get_status_fields() == expected
        assert not self.supervisor.started


@pytest.fixture
def world(tmp_path: Path) -> World:
    requires("openssl")
    return World(tmp_path)


def encrypt(secrets: dict[str, str], identity: Path) -> bytes:
    command = ["openssl", "cms", "-encrypt", "-binary", "-aes256", "-outform", "DER", str(identity / "certificate.pem")]
    return subprocess.run(command, input=protocol.encode_secrets(secrets), capture_output=True, check=True).stdout


def test_signed_state_runs_with_its_configuration_and_secrets(world: World) -> None:
    assert world.reports[0].certificate == (world.identity / "certificate.pem").read_text()
    report = world.deliver(world.sign(config={"limit": 85}, secrets=encrypt({"key": "hunter2"}, world.identity)))
    assert (report.state_id, report.problem, report.deployments[0].state) == ("one", "", "running")
    source = world.supervisor.sources[NAME]
    assert (source.config, source.secrets) == ({"limit": 85}, {"key": "hunter2"})
    assert "hunter2" not in repr((world.reports, world.service.get_status_fields()))


def test_state_is_verified_without_a_temporary_file_because_the_disk_may_be_full(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(world.folder / "cannot be written"))
    assert world.deliver(world.sign()).problem == ""


def test_altered_state_is_refused(world: World) -> None:
    signed = world.sign(config={"mode": "safe"})
    altered = msgspec.structs.replace(signed, state=signed.state.replace(b"safe", b"evil"))
    world.assert_refused(altered, "its signature does not match")


def test_state_for_another_device_is_refused(world: World) -> None:
    world.assert_refused(world.sign(device="pump-8"), "its signature does not match")


def test_state_of_an_earlier_run_is_refused_even_if_it_claims_the_new_nonce(world: World) -> None:
    signed = world.sign()
    world.service = world.start(identity=str(world.identity))
    world.assert_refused(msgspec.structs.replace(signed, nonce=world.step().nonce), "its signature does not match")


def test_replayed_state_only_causes_a_report(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    signed = world.sign()
    nonce = world.deliver(signed).nonce
    count = len(world.reports)
    monkeypatch.setattr("edge_agent.deployments.worker.Worker.start", lambda *_: pytest.fail("it was looked at"))
    world.service.on_message(protocol.encode(signed))
    assert (world.step().nonce, len(world.reports)) == (nonce, count + 1)
    assert nonce != signed.nonce


@pytest.mark.parametrize("name", ["pump-8", "service:mqtt", "user:anna"])
def test_other_holder_of_a_certificate_cannot_sign(world: World, name: str) -> None:
    signer = world.ca.identity(world.folder / "other", name)
    world.assert_refused(world.sign(signer), f"it is signed by '{name}', not by service:controller")


def test_controllers_certificate_does_not_vouch_for_a_key_that_follows_it(world: World) -> None:
    signed = world.sign(world.identity)
    both = (world.controller / "certificate.pem").read_text() + signed.certificate
    world.assert_refused(msgspec.structs.replace(signed, certificate=both), "its signature does not match")


def test_foreign_signer_is_refused_even_if_the_system_trusts_it(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    foreign = TestedAuthority(world.folder / "foreign", world.ca.now_s)
    signer = foreign.identity(world.folder / "other", "service:controller")
    system = world.folder / "system"
    system.mkdir()
    (system / "ca.pem").write_text(foreign.authority.authorities)
    subprocess.run(["openssl", "rehash", str(system)], check=True, capture_output=True)
    (world.identity / "revoked.pem").unlink()  # The missing revocation list would refuse the signer too.
    monkeypatch.setenv("SSL_CERT_DIR", str(system))
    monkeypatch.setenv("SSL_CERT_FILE", str(signer / "authorities.pem"))
    world.assert_refused(world.sign(signer), "not trusted: unable to get local issuer certificate")


def test_revoked_signer_is_refused(world: World) -> None:
    world.ca.authority.revoke("service:controller", world.ca.now_s)
    (world.identity / "revoked.pem").write_text(world.ca.authority.revoked)
    world.assert_refused(world.sign(), "not trusted: certificate revoked")


def test_expired_signer_is_refused(world: World) -> None:
    world.ca.now_s -= 100 * DAY_S
    world.assert_refused(world.sign(world.ca.identity(world.folder / "old", "service:controller")), "has expired")


def test_secrets_for_another_key_are_refused(world: World) -> None:
    world.assert_refused(world.sign(secrets=encrypt({"key": "x"}, world.controller)), "cannot be decrypted")


def test_idle_device_reports_once_a_minute_and_changes_its_nonce(world: World) -> None:
    world.service.on_message(b"\xc1 not a message")
    for _ in range(int(NONCE_LIFE_S) - 1):
        world.step()
    assert (len(world.reports), len({report.nonce for report in world.reports})) == (10, 1)
    assert world.step().nonce != world.reports[0].nonce


def test_report_is_repeated_at_growing_intervals_after_connecting(world: World) -> None:
    world.clock.advance(1)
    world.service.on_subscription_result("")
    world.step(0)
    seconds = [second for second in range(1, 201) if world.reports[-1] is not world.step()]
    assert seconds == [5, 10, 20, 40, 80, 140, 200]


def test_requests_for_reports_are_answered_once_a_second(world: World) -> None:
    for _ in range(16):
        world.service.on_message(protocol.encode(protocol.ReportRequest()))
        world.step(0.125)
    assert len(world.reports) == 1 + 2


def test_deployments_need_a_certificate_with_the_devices_name(world: World) -> None:
    with pytest.raises(SettingsError, match="accept_deployments needs a certificate"):
        validate_agent_settings(AgentSettings(accept_deployments=True))
    with pytest.raises(SettingsError, match=r"this device is 'pump-8', but the certificate .* is for 'pump-7'"):
        world.start(device="pump-8", deployments_identity=str(world.identity))
    world.service = world.start(device="pump-7", deployments_identity=str(world.identity))
    assert world.step().certificate == world.reports[0].certificate


def test_stopping_agent_repeats_its_last_report_at_once_and_says_that_it_stops(world: World) -> None:
    world.service.report_stop()
    first, last = world.reports
    assert (first.stopping, last) == (False, msgspec.structs.replace(first, stopping=True))


def confirm_certificate(world: World) -> None:
    world.service.on_message(protocol.encode(protocol.CertificateReceipt(world.reports[-1].certificate_id)))


def test_metered_device_reports_once_an_interval_and_without_its_confirmed_certificate(world: World) -> None:
    world.service = world.start(identity=str(world.identity), send_interval_s=900)
    world.service.on_subscription_result("")
    assert world.step(0).send_interval_s == 900
    confirm_certificate(world)
    seconds = [second for second in range(1, 2701) if world.reports[-1] is not world.step()]
    assert seconds == [900, 1800, 2700]
    assert len({report.nonce for report in world.reports[-4:]}) == 4
    assert len(protocol.encode(world.reports[-1])) < 80


@pytest.mark.parametrize("event", ["connection", "request", "renewal"])
def test_confirmed_certificate_is_sent_again(world: World, event: str) -> None:
    confirm_certificate(world)
    assert world.step(60).certificate == ""
    if event == "connection":
        world.service.on_subscription_result("")
    elif event == "request":
        world.service.on_message(protocol.encode(protocol.ReportRequest()))
    else:
        renewed = world.ca.identity(world.folder / "renewed", "pump-7")
        (world.identity / "certificate.pem").write_text((renewed / "certificate.pem").read_text())
    assert world.step(60).certificate == (world.identity / "certificate.pem").read_text()


def test_older_controller_which_confirms_nothing_gets_the_certificate_in_every_report(world: World) -> None:
    for _ in range(20):
        world.step(60)
    assert [report.certificate for report in world.reports] == [(world.identity / "certificate.pem").read_text()] * 21


def test_use_of_the_copy_is_reported_until_an_hour_after_the_first_connection(world: World) -> None:
    world.deliver(world.sign())
    assert world.service.fallback == ""
    (world.folder / "deployments" / "state.json").write_bytes(b"")
    world.connected = False
    world.service = world.start(identity=str(world.identity))
    world.step(2 * FALLBACK_REPORTED_S)

    world.connected = True
    world.step()
    world.step(FALLBACK_REPORTED_S - 1)
    assert "its copy is used" in world.service.fallback
    world.step()
    assert world.service.fallback == ""


def test_agent_cannot_restart_until_a_removal_is_saved(world: World) -> None:
    def refuse_changes(call: Call) -> bool:
        if call.operation != "open":
            raise OSError(errno.EROFS, "Read-only file system")
        return True

    world.deliver(world.sign())
    assert world.service.can_restart

    with watch_files(world.folder / "deployments", refuse_changes):
        world.service.on_message(protocol.encode(world.sign(is_removed=True)))
        until(lambda: world.step().problem and not world.supervisor.sources)
        assert not world.service.can_restart
    until(lambda: not world.step().problem)
    assert world.service.can_restart
