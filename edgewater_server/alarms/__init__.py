"""Evaluate alarm rules, and notify their receivers.

`process.py` is the main loop of `edgewater alarms run`, and `service.py` makes one pass. They use the following, each
of which imports only from those below it:

    evaluators.py                     runs the evaluator of each kind of rule
    status_poller.py                  reads the stack's status, and finds how far the workers have written
    standby/                          chooses the one service of a lake that evaluates and sends
    rule_checks/                      works out what each rule watches, and backtests it (`edgewater alarms test`)
    self_monitoring/                  raises the alarms about Edgewater itself
    controls/, calls/                 set a device's actuators, and call its functions
    saved_state.py                    commits alarms, notifications and the evaluators' state in one transaction
    exports/                          queues rows of the lake for other systems
    delivery/                         stores notifications, and decides when to send and retry
    receivers/                        sends a notification to one destination
    tracking/                         numbers the alarms, chooses their receivers, and has the table of alarms
    queries/, silence/, thresholds/   evaluate the rules
    evaluation/                       what those evaluators share; see `occurrence.py` for their result
    definition/                       parses the rules and receivers
"""
