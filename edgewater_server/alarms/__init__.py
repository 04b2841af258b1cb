"""Evaluate alarm rules, and notify their receivers.

`process.py` is the main loop of `edgewater alarms run`, and `service.py` makes one pass through these:

    definition/                       parses the rules and receivers
    status_poller.py                  reads the stack's status, and finds how far the workers have written
    evaluators.py                     runs the evaluator of each kind of rule
    thresholds/, silence/, queries/   are those evaluators, with `problem_rules.py`; see `occurrence.py` for the result
    tracker.py                        numbers the alarms, and turns their changes into events
    routing.py, redaction.py          choose the receivers of an alarm, and hide other customers from them
    held_ends.py                      delays the end of a shared silence for those whose devices are not back yet
    table.py                          the table in which users acknowledge, mute and close alarms
    exporters.py                      queues the rows and states of `exports/`
    saved_state.py                    commits alarms, notifications and the evaluators' state in one transaction
    delivery/                         stores notifications, and decides when to send and retry
    receivers/, calls/                send them, or call a function on a device

`coverage.py` works out which devices each rule watches, and `backtest.py` is `edgewater alarms test`.
`standby/` chooses the service that does all this, and finds the rules that a further host must leave alone.
"""
