"""Check and repair a lake. `log_checks` covers the transaction log, and `table_checks` the tables' files.

The command is in `lake/cli/doctor.py`.
"""
