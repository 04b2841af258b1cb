"""Test the worker group's partition assignment as the log reports it, and which client libraries are used."""

from pathlib import Path

import pytest

from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.kafka.client import LogClient, LogProducer
from tests.support.processes import Product, edgewater
from tests.support.services.servers import Services


@pytest.mark.extended
def test_no_partitions_are_reported_unowned_for_a_stable_or_an_empty_group(services: Services, tmp_path: Path) -> None:
    client = LogClient(services.bootstrap_servers)
    producer = LogProducer(services.bootstrap_servers)
    try:
        client.ensure_topics(4)
        client.ensure_tables(4, producer)
        command = edgewater(
            "worker", "run", "--bootstrap-servers", services.bootstrap_servers, "--lake", tmp_path / "lake",
            "--run-dir", tmp_path / "run",
        )  # fmt: skip
        with Product(tmp_path / "run", "worker", command) as worker:
            assert set(worker.ready()["partitions"]) == {"0", "1", "2", "3"}
            assert client.unowned_partitions("edgewater-readings", LOG_BATCHES) == set()
            assert client.unowned_partitions("edgewater-nobody", LOG_BATCHES) == set()
            described = client._admin.describe_groups(["edgewater-readings"])["edgewater-readings"]
            # The assignor's name in the group protocol: Faust's own, not aiokafka's.
            assert described["protocol_data"] == "faust"
            assert type(producer._producer).__module__.startswith("kafka.")
    finally:
        producer.close(1)
        client.close()
