"""Send the rows of CSV, JSON, Parquet and spreadsheet files to the log, each row exactly once.

    file -> parsed rows -> one spool and sender per device -> MQTT

The `import_*` modules implement `edgewater import`, and the `replay_*` modules implement `edgewater agent replay`. Both
commands store their position in the file in the same transaction as the rows up to that position.
"""
