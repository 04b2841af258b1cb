"""Call a function on a device when an alarm starts or ends. docs/calls.md describes the behaviour.

Calls do not use the outbox. A notification is repeated until it arrives, but a call must be neither repeated nor late.

table.py     the table of calls and their outcomes
records.py   builds the record of a call, and finds its current settings
queue.py     decides when a call is made, repeated or abandoned
restarts.py  notices that a called function has restarted
attempt.py   makes one request to the gateway
"""
