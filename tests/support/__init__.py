"""Shared test helpers: waiting for conditions, running product processes and servers, and checking prerequisites.

Every server is stopped by process ID when its fixture or `with` block ends, even if the test fails. Every wait has a
deadline, and every server has its own temporary directory and a free port.
"""
