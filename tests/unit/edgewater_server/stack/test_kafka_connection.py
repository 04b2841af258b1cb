"""Test the Kafka checks of `edgewater doctor` on the embedded log."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from kafka.admin import KafkaAdminClient

from edgewater.cli.main import main
from edgewater_server.stack.kafka_connection import check_kafka
from tests.support.ports import free_port
from tests.support.services.log_thread import log_thread


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[str]:
    with log_thread(tmp_path / "log") as log:
        yield log.bootstrap_servers


def write_settings(directory: Path, servers: str) -> Path:
    file = directory / "edgewater.toml"
    file.write_text(f'[kafka_client]\nbootstrap_servers = "{servers}"\n')
    return file


def test_nothing_is_checked_unless_the_settings_name_a_kafka() -> None:
    assert check_kafka(None) == []


def test_new_log_passes_and_gets_no_topics(tmp_path: Path, servers: str) -> None:
    findings = check_kafka(write_settings(tmp_path, servers))
    assert [finding.status for finding in findings] == ["ok"] * 3
    assert "the first bridge will create edgewater.batches" in findings[1].evidence
    with closing(KafkaAdminClient(bootstrap_servers=servers)) as admin:
        assert not [name for name in admin.list_topics() if name.startswith("edgewater")]


def test_log_that_cannot_delete_records_fails(tmp_path: Path, servers: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def without_deletion(admin: Any, original: Any = KafkaAdminClient.api_versions) -> list[Any]:
        return [key for key in original(admin) if key.name != "DeleteRecords"]

    monkeypatch.setattr(KafkaAdminClient, "api_versions", without_deletion)
    finding = check_kafka(write_settings(tmp_path, servers))[1]
    assert finding.status == "FAIL"
    assert "cannot delete records" in finding.evidence


def test_wrong_address_is_one_failure_with_its_setting(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    address = f"127.0.0.1:{free_port()}"
    file = write_settings(tmp_path, address)
    assert main(["doctor", "--config", str(file), "--dir", str(tmp_path / "data"), "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["connections"] == [
        {
            "service": "kafka",
            "status": "FAIL",
            "evidence": f"the log at {address} cannot be reached: Connection refused",
            "fix": "check that it runs, and [kafka_client] bootstrap_servers",
        }
    ]
