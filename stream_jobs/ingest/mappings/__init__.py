"""Mappings turn third-party messages into rows in the message log.

The messages come from MQTT (Zigbee2MQTT, Tasmota, plain numbers and so on), a Kafka topic or HTTP.
`service.py` is the process, and docs/mappings.md is the user's guide. A message passes through these in order:

    mqtt_source/, kafka_source/, http_source/   receive it, and give it to `message_handler.py`
    formats/, decoders/, vendors/               parse its payload
    decoding/                                   turns it into rows, by a rule from `definition/`
    liveness/                                   tells whether it is a sign of life, or ends a device's values
    writing/                                    batches the rows, and appends them to the log

Each kind of source implements `MappingSource` in `source.py`, once for all its mappings. The service gives it their
handlers and roles, serves its turns, and asks it to acknowledge what is durable. The source gets the collector and the
log writer in a `SourceContext`. Only `sources.py` knows the kinds. pyproject.toml has the layers of this package, and
the modules that other code may import.

`learning/` proposes mappings, `history/` applies them to files, and `standby/` elects the service that runs each.

A mapping is a set of rules that says which topics to read and how their payloads become rows. A producer session is a
series of batches from one sender. Its id is the `epoch`, and `seq` is a batch's sequence number in it. The log's
readers recognize duplicates by (device, epoch, seq). A producer session is unrelated to an MQTT session.
"""
