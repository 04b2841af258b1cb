"""What the project is made of: whether the lock fits, what is known against it, its licences, its bill of materials.

    python -m tools.supply_chain audit           (or: make audit)
    python -m tools.supply_chain bill dist       (part of: make build)

Each question is asked of the tool that is made for it: uv, pip-audit, cyclonedx-py. What may stay although one of them
complains is in requirements/accepted.toml, with a reason.
"""
