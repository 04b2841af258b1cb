"""Fuzz tests for every parser of untrusted input. See docs/internals/tests.md.

    make fuzz MINUTES=10

`device_targets`, `log_targets` and `text_targets` define small functions that take bytes. `engine` mutates inputs and
keeps those that reach a new outcome. `corpus/` holds messages from real clients, inputs with rare outcomes, and every
input that ever caused a failure.
"""
