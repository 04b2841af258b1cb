"""The bridge receives batches from devices over MQTT, appends them to Kafka, and acknowledges what is durable.

    service               the process and its event loop
    broker_pool           the connections to the MQTT brokers
    message_handler       handles each incoming MQTT message
    device_hellos         answers the hello that a device sends when it connects
    acknowledgements      schedules acknowledgements to devices
    partition_state       decides which messages are appended
    log_writer            appends to the message log, with one `partition_reader` for each partition
    checkpoint_schedule   writes checkpoints of the deduplication state
    shard_assignment      decides which shards this bridge serves
    links                 reports lost brokers and a hung loop, so that a partner takes over
    name_wait             keeps the bridge of `up` from fencing a namesake
    shard_mover           moves shards between partitions

docs/internals/acknowledgements.md describes the protocol. In the code, `epoch` is the id of a producer session.
"""
