"""Mappings turn third-party messages into rows in the message log.

The messages come from MQTT (Zigbee2MQTT, Tasmota, plain numbers and so on), a Kafka topic or HTTP. `config.py`
parses the mappings, `decode.py` turns a message into rows, `collector.py` batches the rows, and `log_writer.py`
appends the batches. `service.py` is the process; it runs a thread from `kafka_source.py` for each Kafka topic, and one
from `http_source/` for HTTP. docs/mappings.md is the user's guide.

A mapping is a set of rules that says which topics to read and how their payloads become rows. A producer session is a
series of batches from one sender. Its id is the `epoch`, and `seq` is a batch's sequence number in it. The log's
readers recognize duplicates by (device, epoch, seq). A producer session is unrelated to an MQTT session.
"""

from __future__ import annotations
