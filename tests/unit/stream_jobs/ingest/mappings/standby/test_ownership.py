"""Test which mappings of `edgewater up` take part in the election."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import pytest

from edgewater.errors import StopError
from edgewater.status.ingest import MappingStatus
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.standby import group as group_module
from stream_jobs.shared_status.stack_id import STACK_ID_VARIABLE

MQTT = '[[mappings]]\nname = "numbers"\npreset = "number"\n'
KAFKA = '[[mappings]]\nname = "plant"\nkafka = "plant"\ndevice = "{1}"\n'


@pytest.fixture
def membership(monkeypatch: pytest.MonkeyPatch) -> mock.Mock:
    membership = mock.Mock()
    membership.return_value.configure_mock(failure=None, latest=None)
    monkeypatch.setattr(group_module, "GroupMembership", membership)
    monkeypatch.setenv(STACK_ID_VARIABLE, "here")
    return membership


@contextmanager
def make_service(text: str) -> Iterator[MappingService]:
    service = MappingService(MappingSettings(), parse_mappings(Path("m.toml"), text), joins_group=True)
    try:
        yield service
    finally:
        service._log_writer.close()


def tick(service: MappingService) -> tuple[dict[str, str], MappingStatus]:
    """Return the role of each mapping, and the status."""
    service._ownership.tick(is_log_ready=True)
    status = service._sources.describe()
    service._ownership.add_to_status(status)
    return {entry["mapping"]: entry.get("role", "owner") for entry in status.mappings}, status


def test_up_without_a_kafka_mapping_joins_no_group(membership: mock.Mock) -> None:
    with make_service(MQTT) as service:
        assert tick(service)[0] == {"numbers": "owner"}
    membership.assert_not_called()


def test_only_the_kafka_mapping_waits_for_the_group_and_a_refusal_is_a_note(membership: mock.Mock) -> None:
    with make_service(MQTT + KAFKA) as service:
        assert tick(service)[0] == {"numbers": "owner", "plant": "undecided"}

        membership.return_value.failure = StopError("not authorized")
        roles, status = tick(service)
        assert roles == {"numbers": "owner", "plant": "owner"}
        assert [notice["level"] for notice in status.notices] == ["note"]
