"""The checks of `edgewater doctor`. `connections.py` tries the external services in the settings.

The other modules audit how well a deployment is protected, for `--security`.
`evidence.py` defines the facts, `collect.py` and its helper modules gather them, and `owasp_grades.py` grades them
without doing any I/O.
"""
