"""Signatures and secrets, checked by the agent's own code, which runs `openssl`."""

import pytest

from edge_agent.deployments.signatures import decrypt_secrets, verify_state
from edgewater.errors import RejectError, SettingsError
from edgewater.protocol.deployments import SIGNER_NAME, SignedState, encode, encode_secrets
from edgewater_server.fleet.controller.signing import Signer
from tests.support.cases import as_extended
from tests.support.data.certificates import Authority
from tests.support.fakes.controlled_fleet import NAME
from tests.support.required import requires


@pytest.mark.parametrize("length", [0, 30_000, *as_extended(100, 200)])
def test_only_the_device_can_decrypt_its_secrets(fleet, length):
    requires("openssl")
    secrets = {"key": "é" + "x" * length}
    encrypted = fleet.state.signer.encrypt(fleet.devices["north-1"].certificate, encode_secrets(secrets))
    assert decrypt_secrets(encrypted, fleet.directory / "north-1") == secrets
    with pytest.raises(RejectError):
        decrypt_secrets(encrypted, fleet.directory / "north-2")


def test_device_verifies_its_state_and_the_broker_sees_no_secret(fleet):
    requires("openssl")
    fleet.deploy("v1", to="all", now=True)
    fleet.configure(to="north-1", secrets={"key": "correct-horse"}, now=True)
    signed = [message for message in fleet.devices["north-1"].received if isinstance(message, SignedState)][-1]
    (entry,) = verify_state(signed, "north-1", signed.nonce, fleet.directory / "north-1").deployments
    assert decrypt_secrets(entry.secrets, fleet.directory / "north-1") == {"key": "correct-horse"}
    assert b"correct-horse" not in encode(signed)
    assert fleet.devices["north-2"].desired[NAME].secrets == b""


@pytest.mark.parametrize("reason", ["has the name 'north-2'", "is from an unknown CA", "has expired", "cannot be read"])
def test_secrets_are_not_encrypted_to_a_certificate_that_is_not_the_devices(fleet, reason):
    fleet.configure(secrets={"key": "correct-horse"})
    other = fleet.directory / "other"
    if "name" in reason:
        other = fleet.directory / "north-2"
    else:
        (Authority() if "CA" in reason else fleet.authority).identity(other, "north-1", expired="expired" in reason)
    device = fleet.devices["north-1"]
    device.certificate = "nonsense" if "read" in reason else (other / "certificate.pem").read_text("ascii")
    fleet.report(device)
    fleet.deploy("v1", to="north-1", now=True)
    (row,) = fleet.get_status().devices
    assert (device.desired, row.state) == ({}, "blocked")
    assert reason in row.detail


def test_renewed_device_gets_its_secrets_for_the_new_key(fleet):
    requires("openssl")
    fleet.configure(secrets={"key": "correct-horse"})
    fleet.deploy("v1", to="north-1", now=True)
    renewed = fleet.authority.identity(fleet.directory / "renewed", "north-1")
    device = fleet.devices["north-1"]
    device.certificate = (renewed / "certificate.pem").read_text("ascii")
    fleet.report(device)
    fleet.run()
    assert decrypt_secrets(device.desired[NAME].secrets, renewed) == {"key": "correct-horse"}


def test_signer_uses_a_renewed_certificate_but_not_a_half_written_one(fleet):
    signer, path = fleet.state.signer, fleet.identity / "certificate.pem"
    first = path.read_text("ascii")
    renewed = fleet.authority.identity(fleet.directory / "renewed", SIGNER_NAME)
    (renewed / "certificate.pem").rename(path)
    signer.reload()
    assert signer.sign("north-1", bytes(16), b"").certificate == first
    (renewed / "key.pem").rename(fleet.identity / "key.pem")
    signer.reload()
    assert signer.sign("north-1", bytes(16), b"").certificate == path.read_text("ascii")


def test_controller_refuses_an_identity_with_another_name(tmp_path):
    with pytest.raises(SettingsError, match="'service:bridge', which devices do not accept"):
        Signer(Authority().identity(tmp_path, "service:bridge"))
