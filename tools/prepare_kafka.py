"""Fetch Kafka's jars and make its class archive, so that no test's time limit pays for it.

    python -m tools.prepare_kafka

**Delivery**: safe to repeat. **Bounds**: Maven's time limit and one start of a node. Where a part is missing nothing is
done, and the tests that need it say so.
"""

from __future__ import annotations

import logging
import tempfile
from pathlib import Path

from edgewater_server.kafka.cluster import Cluster, KafkaSettings
from edgewater_server.kafka.jars import missing_parts

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    if missing := missing_parts():
        print("not prepared, since this machine lacks", "; ".join(missing))
    else:
        with tempfile.TemporaryDirectory(prefix="edgewater-kafka-") as folder:
            Cluster(Path(folder), KafkaSettings()).prepare()
