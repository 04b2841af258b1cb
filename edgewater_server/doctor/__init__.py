"""Audit how well a deployment is protected, for `edgewater doctor --security`.

`evidence.py` defines the facts, `collect.py` and its helper modules gather them, and `owasp_grades.py` grades them
without doing any I/O.
"""
