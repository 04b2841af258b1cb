"""Third-party devices: what they publish over MQTT (Zigbee2MQTT, Tasmota, plain numbers ...), or what is in a Kafka
topic, becomes rows in the log.

`topic_patterns.py`, `declared.py`, `presets.py`, `decode.py`, `payload_times.py`, `batch_rows.py`, `collector.py` and
`chunks.py` decide and do no I/O; `log_writer.py` appends; `mapping_service.py` is the process, with a thread of
`kafka_mapping.py` for each topic of Kafka. docs/sources.md has it for users.
"""

from __future__ import annotations
