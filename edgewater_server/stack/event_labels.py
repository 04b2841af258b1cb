"""The labels that start the warnings and alerts of `edgewater up`, and so set their level in a JSON log."""

import logging

ALERT = "ALERT"
WARNING = "warning:"


def get_event_level(line: str) -> int:
    return logging.WARNING if line.startswith((f"{ALERT} ", f"{WARNING} ")) else logging.INFO
