"""Descriptions of the built-in tables' columns, which are shown to users with a table's schema."""

_PROVENANCE_DESCRIPTIONS = {
    "device": "the device that measured it",
    "epoch": "the producer session (one opening of the device's spool) that accepted it",
    "seq": "number of its batch in the epoch: 1, 2, 3 ...",
    "row": "its position in the batch, from 0",
    "function": "the function on the device that returned it",
    "function_version": "digest of that function's code",
    "received_at": "when the message log received the batch, by its own clock",
    "trace": "trace id and span id, where there is one",
    "unset_clock": "null, or the device's clock was not set and ts is its uncorrected time",
}
_DESCRIPTIONS_BY_TABLE = {
    "readings": {
        "ts": "when it was measured, by the device's clock",
        "name": "what was measured",
        "value": "the value; null where the function returned none",
    },
    "readings_text": {
        "ts": "when it was measured, by the device's clock",
        "name": "what was measured",
        "value": "the text; of an integer that a double cannot hold, the digits",
    },
    "readings_1m": {
        "minute": "beginning of the minute, by the device's clock",
        "device": "the device that measured",
        "name": "what was measured",
        "count": "number of values that are neither null nor NaN",
        "nan_count": "number of values that are NaN",
        "sum": "sum of the values",
        "min": "the lowest value",
        "max": "the highest value",
        "mean": "their mean",
        "m2": "sum of squared deviations from the mean: the variance is m2 / (count - 1)",
        "first": "the first value of the minute",
        "last": "the last value of the minute",
    },
    "edgewater_readings_1h": {
        "hour": "beginning of the hour in UTC, by the device's clock",
        "device": "the device that measured",
        "name": "what was measured",
        "count": "number of values that are neither null nor NaN",
        "nan_count": "number of values that are NaN",
        "sum": "sum of the values",
        "min": "the lowest value",
        "max": "the highest value",
    },
    "dead_letters": {
        "payload": "the rejected message, as it arrived",
        "reason": "why it was rejected",
        "topic": "its Kafka or MQTT topic, or its location on the device, such as file.csv:17",
        "partition": "partition of the log",
        "offset": "offset in the partition",
        "device": "the device that sent it, if known",
        "epoch": "the device's producer session, if known",
        "seq": "number of its batch in the epoch, if known",
        "received_at": "when the message log received it, or when a step with key= failed for it",
        "job": "the job that rejected it, or null",
        "step_table": "the first table of the step with key= that failed, or null",
        "row_key": "the key of the row for which that step failed, as a JSON array",
        "row_ts": "the time of that row",
        "source": "TOPIC/PARTITION of the Kafka record that a mapping rejected, or null",
        "source_offset": "that record's offset",
        "source_key": "that record's key",
        "source_ts": "that record's timestamp",
    },
    "skipped": {
        "device": "the device whose rows will never arrive; null if any device may lack rows",
        "epoch": "the producer session (one opening of the device's spool)",
        "seq_first": "the first batch that will never arrive",
        "seq_last": "the last batch that will never arrive",
        "stream": "the stream of the rows; null if unknown",
        "rows": "number of rows; null if unknown",
        "reason": "dropped (a full spool's policy), damaged (on the device's disk) or lost; without a device: "
        "restored, log_replaced, log_rewound or log_expired",
        "received_at": "when the message log received the device's gap record, or when the gap was noticed",
    },
    "clock_corrections": {
        "ts": "when the clock of the device, or of the server, was set",
        "clock": "unset_clock of the rows to correct; for the server's clock, a name that begins with server/",
        "shift_us": "microseconds to be added to their ts",
        "unset_since": "when the server began to work with the wrong clock, by the corrected one; NULL for a device",
    },
}


def describe_column(table: str, column: str, landed: bool = False) -> str:
    """Return the description of a column, or an empty string for a column that a job defines.

    `landed` means that the table stores a stream as devices sent it, and so has the provenance columns.
    """
    descriptions = _DESCRIPTIONS_BY_TABLE.get(table, {})
    if column in descriptions:
        return descriptions[column]
    if table == "readings_1m" and column.startswith(("first_", "last_")):
        end, _, part = column.partition("_")
        return f"{part} of the {end} value, part of its sort key"
    if landed and column == "ts":
        return "when it happened, by the device's clock"
    return _PROVENANCE_DESCRIPTIONS.get(column, "") if landed else ""
