"""Mappings turn third-party messages into rows in the message log.

The messages come from MQTT (Zigbee2MQTT, Tasmota, plain numbers and so on) or from a Kafka topic. `config.py` parses
the mappings, `decode.py` turns a message into rows, `collector.py` batches the rows, and `log_writer.py` appends the
batches. `service.py` is the process; it runs a thread from `kafka_source.py` for each Kafka topic. docs/sources.md is
the user's guide.

In the code, `epoch` is the id of a producer session.
"""

from __future__ import annotations
