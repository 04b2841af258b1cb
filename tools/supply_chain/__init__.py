"""Audit the dependencies (lock file, vulnerabilities and licences) and generate the bill of materials.

    python -m tools.supply_chain audit           (or: make audit)
    python -m tools.supply_chain bill dist       (part of: make build)

The work is done by uv, pip-audit and cyclonedx-py. Accepted findings are listed with reasons in
requirements/accepted.toml.
"""
