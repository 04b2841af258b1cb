"""Download Kafka's jars and build its class archive in advance, so that this does not count against a test's timeout.

    python -m tools.prepare_kafka

It is safe to repeat. If a prerequisite is missing, it does nothing, and the tests that need Kafka report the reason.
"""

import logging
import tempfile
from pathlib import Path

from edgewater_server.brokers.kafka.jars import missing_prerequisites
from edgewater_server.brokers.kafka.nodes import KafkaCluster, KafkaSettings

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    if missing := missing_prerequisites():
        print("not prepared, since this machine lacks", "; ".join(missing))
    else:
        with tempfile.TemporaryDirectory(prefix="edgewater-kafka-") as folder:
            KafkaCluster(Path(folder), KafkaSettings()).prepare()
