"""Send the rows of CSV, JSON, Parquet and spreadsheet files to the log, each row exactly once.

    file -> parsed rows -> backlog -> dispatcher -> one spool and sender per device -> MQTT

`edgewater import` (in `imports`) and `edgewater agent replay` (in `replay`) share the modules of this folder. They
differ in where they remember a file. An import stores its position and a copy of its rows, in a database that one
process has open at a time. A replay stores a position in each device's spool, so several can run in one folder.
"""
