"""Evaluate alarm rules, notify their receivers, and export rows from the lake.

config.py           parses the settings file into the types of `config_types.py` and `schedules.py`
receiver_config.py  parses its receivers
threshold_rules.py  finds readings beyond a threshold; `threshold_series.py` evaluates them value by value
threshold_scan.py   summarizes the new values of each table
threshold_values.py reads those values from the lake
value_sources.py    gives readings and the columns of streams one shape
threshold_edits.py  finds the threshold rules that an edit has changed
no_data_rules.py    finds silent devices and sites, from the status that bridges report
ingest_status.py    reads that status
known_devices.py    remembers the devices that the bridges of a cluster may forget
query_rules.py      evaluates `sql`, `rises`, `falls` and `table` at intervals
change_rules.py     reads the values for `rises` and `falls`; `change_series.py` finds the changes in them
table_rules.py      finds the devices with a recent row in a table
lateness.py         says how late a row may be by design
timeline.py         keeps order and durations right when the clock steps
occurrence.py       an alarm as an evaluator reports it, and its notification text
tracker.py          numbers the alarms, and turns their changes into events
table.py            the alarms table, in which users acknowledge, mute and close alarms
outbox.py           stores notifications until they are delivered
notification.py     a message, and the outcome of its delivery
destinations.py     the addresses of the receivers, including removed ones at which an alarm must still end
delivery_queue.py   decides when to send and retry; `receivers/` does the sending
calls/              calls a function on a device when an alarm starts or ends
worker_thresholds.py  tells the worker which values to write without delay
result_export.py    sends the rows of any table to a receiver
home_assistant.py   publishes the latest values to Home Assistant
rule_names.py       lists the tables and readings that the rules refer to
coverage.py         works out which devices each rule watches; `rule_watch.py` repeats that for the status
service.py          `edgewater alarms run`
trial.py            `edgewater alarms try`
backtest.py         `edgewater alarms test`; `periods.py` turns replayed conditions into alarms
"""
