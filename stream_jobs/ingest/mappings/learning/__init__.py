"""The parts of `edgewater mapping learn`, which `inference.py` puts together. No I/O.

Guessing and checking are separate. `known_systems.py`, `topic_levels.py` and `layouts.py` guess a mapping from names
and shapes. `tracing.py` then runs the real decoder to see what becomes of each value, and `checks.py` reports what is
lost, merged or implausible. A wrong guess therefore shows up whatever the payload is, also for a preset.
`device_checks.py` asks about each device that the samples do not establish, and `clocks.py` about each wrong clock.
A recognized system needs no guess: `sorted_topics.py` finds its topics, and `system_drafts.py` gives it one mapping.
"""
