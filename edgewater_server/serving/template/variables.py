"""Decide which environment variables the template gets, and which of them a copy must share with it."""

from collections.abc import Mapping

_OWN_PREFIXES = ("EDGEWATER_", "AWS_")
"""These hold settings and keys, and are read when they are used. A library may read any other one at its import."""
_JEMALLOC_VARIABLES = ("_RJEM_MALLOC_CONF", "JE_ARROW_MALLOC_CONF")
"""The allocators of deltalake and of pyarrow would each start a thread."""


def build_template_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the template's variables for services that have `environment`."""
    variables = {name: value for name, value in environment.items() if not name.upper().startswith(_OWN_PREFIXES)}
    for name in _JEMALLOC_VARIABLES:
        variables[name] = ",".join(filter(None, [variables.get(name), "background_thread:false"]))
    return variables


def list_differences(first: Mapping[str, str], second: Mapping[str, str]) -> set[str]:
    """Return the names of the variables that differ, or that only one of the environments has."""
    return {name for name in first.keys() | second.keys() if first.get(name) != second.get(name)}
