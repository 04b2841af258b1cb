"""Alarms: what a settings file says is one, who is told, and what else leaves the lake.

rules.py           reads the file into what `declared.py` and `hours.py` have
limits.py          readings beyond a limit; `runs.py` judges one value
silences.py        devices and sites that are silent, by what bridges hear now
asked.py           alarms that are a query
book.py            the alarms that there are, numbered, and what people say of them
messages.py        what is to be said of them: the outbox
results.py         rows of any table for a receiver
home_assistant.py  last values for Home Assistant
sending.py         when what waits is sent, by `receivers.py`
process.py         `edgewater alarms run`
past.py            `edgewater alarms test`
"""
