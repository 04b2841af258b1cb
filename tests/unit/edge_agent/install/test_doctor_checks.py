"""Test that `agent doctor` reports each problem in one finding, with a fix."""

from dataclasses import replace
from typing import Any

import pytest

from edge_agent.install.doctor_checks import BrokerEvidence, DeploymentEvidence, DeviceEvidence, evaluate_device

BROKER = BrokerEvidence(
    name="broker:8883", host="broker", port=8883, addresses=("10.0.0.5",), resolving="", connecting="", tls=True,
    handshake="", tls_version="TLSv1.3", tls_days=90.0, session="",
)  # fmt: skip
WELL = DeviceEvidence(
    device="pump-7", systemctl="systemctl", unit="edgewater-agent.service", settings="/etc/edgewater/agent.toml",
    spool="/spool", time_s=1.8e9, program_time_s=1.7e9, synchronized=True, disk_free_bytes=10**10, owner="edgewater",
    identity="/identity", identity_days=300.0, brokers=(BROKER,), running=True, running_answered=True,
    spool_bytes=10, spool_bytes_max=10**8,
)  # fmt: skip


def statuses(evidence: DeviceEvidence) -> dict[str, str]:
    """Return the status of each check that is not ok."""
    return {finding.check: finding.status for finding in evaluate_device(evidence) if finding.status != "ok"}


def test_healthy_device_passes_all_checks_without_fixes() -> None:
    findings = list(evaluate_device(WELL))
    assert [finding.status for finding in findings] == ["ok"] * len(findings)
    assert {finding.check for finding in findings} == {
        "clock", "disk", "rights", "name", "network", "TLS", "broker", "identity", "agent", "bridge", "spool",
    }  # fmt: skip
    assert not any(finding.fix for finding in findings)


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({"bridge_time_s": 1.8e9 + 60}, {"clock": "warn"}),
        ({"bridge_time_s": 1.8e9 + 86_400}, {"clock": "fail"}),
        ({"time_s": 0.0}, {"clock": "fail"}),
        ({"time_s": 0.0, "corrected_time_s": 1.8e9}, {"clock": "warn"}),
        ({"time_s": 0.0, "corrected_time_s": 1.8e9, "bridge_time_s": 1.8e9}, {"clock": "warn"}),
        ({"time_s": 0.0, "corrected_time_s": 1.7e9, "bridge_time_s": 1.8e9}, {"clock": "fail"}),
        ({"synchronized": False}, {"clock": "warn"}),
        ({"disk_free_bytes": 10**6}, {"disk": "fail"}),
        ({"disk_free_bytes": 10**8}, {"disk": "warn"}),
        ({"disk_problem": "read-only"}, {"disk": "fail"}),
        ({"rights": ("key.pem: others may read it",)}, {"rights": "fail"}),
        ({"identity_days": 3.0}, {"identity": "warn"}),
        ({"identity_days": -1.0}, {"identity": "fail"}),
        ({"identity_problem": "no key"}, {"identity": "fail"}),
        ({"running_problem": "function boiler: it fails"}, {"agent": "warn"}),
        ({"running": False, "running_answered": False}, {"agent": "fail", "bridge": "warn"}),
        ({"running_answered": False}, {"bridge": "fail"}),
        ({"spool_problem": "damaged"}, {"spool": "fail"}),
        ({"spool_bytes": 9 * 10**7}, {"spool": "warn"}),
        ({"spool_bytes": 10**8}, {"spool": "fail"}),
        ({"skipped": ("3 batches dropped",)}, {"spool": "warn"}),
    ],
)
def test_each_problem_affects_only_its_own_check_and_has_a_fix(
    changed: dict[str, Any], expected: dict[str, str]
) -> None:
    evidence = replace(WELL, **changed)
    assert statuses(evidence) == expected
    assert all(finding.fix for finding in evaluate_device(evidence) if finding.status != "ok")


@pytest.mark.parametrize(
    ("changed", "last"),
    [
        ({"resolving": "unknown"}, "name"),
        ({"connecting": "refused"}, "network"),
        ({"handshake": "certificate verify failed"}, "TLS"),
        ({"session": "not authorized"}, "broker"),
    ],
)
def test_broker_checks_stop_at_the_first_failed_stage(changed: dict[str, Any], last: str) -> None:
    behind = {"resolving": "connecting", "connecting": "handshake", "handshake": "session", "session": ""}
    (name,) = changed
    while name := behind[name]:
        changed = changed | {name: None}
    findings = list(evaluate_device(replace(WELL, brokers=(replace(BROKER, **changed),))))
    assert [finding.check for finding in findings if finding.status == "fail"] == [last]
    shown = [finding.check for finding in findings if finding.check in ("name", "network", "TLS", "broker")]
    assert shown[-1] == last


def test_bridge_check_uses_the_doctors_own_hello_when_no_agent_runs() -> None:
    alone = replace(WELL, running=False, running_answered=False)
    assert statuses(replace(alone, brokers=(replace(BROKER, answered=True),))) == {"agent": "fail"}
    assert statuses(replace(alone, brokers=(replace(BROKER, answered=False),)))["bridge"] == "fail"


@pytest.mark.parametrize(
    ("changed", "status", "fix"),
    [
        ({}, "ok", ""),
        ({"has_identity": False}, "fail", "agent install --join"),
        ({"openssl_problem": "No such file"}, "fail", "apt-get install openssl"),
        ({"trust_problem": "certificate is not yet valid"}, "fail", "timedatectl"),
        ({"trust_problem": "certificate revoked"}, "fail", "devices replace pump-7"),
        ({"refusing_brokers": ("broker:8883",)}, "fail", "edgewater mqtt acl"),
        ({"agent_accepts": False}, "fail", "systemctl restart"),
        ({"agent_problem": "no controller answers"}, "warn", "edgewater status"),
    ],
)
def test_each_obstacle_to_deployments_has_one_finding(changed: dict[str, Any], status: str, fix: str) -> None:
    evidence = replace(WELL, deployments=DeploymentEvidence(**changed))
    (finding,) = (finding for finding in evaluate_device(evidence) if finding.check == "deploy")
    assert finding.status == status
    assert fix in finding.fix
