"""What people import:

    from edgewater import every

    @every(1)
    def boiler():
        return {"temperature": 71.5, "pressure": 1.8}

`every`, `on_topic`, `on_stream`, `readings` and `Message` are for functions, `Job` is for jobs, `open` reads the tables
and `edgewater.testing` has the test kits. Each is loaded when it is first used (types are in `__init__.pyi`), so a
device needs no library of the cloud.
"""

from __future__ import annotations

# What `from edgewater import *` gives: neither `Job`, which a device cannot load, nor `open`, which is Python's, too.
__all__ = ["Message", "every", "on_stream", "on_topic", "readings"]

_MODULES = dict.fromkeys(__all__, "edge_agent.functions.api") | {
    "Job": "stream_jobs.jobs.job",
    "open": "lake.api",
    "testing": "",
}
_EXTRAS = {"Job": "stream", "open": "lake"}


def __getattr__(name: str) -> object:
    from importlib import import_module

    from .import_guard import load_ours, no_attribute

    if name not in _MODULES:
        raise no_attribute(__name__, name)
    if name == "testing":
        return import_module("edgewater.testing")
    load_ours(_MODULES[name].partition(".")[0])
    try:
        found: object = getattr(import_module(_MODULES[name]), name)
    except ModuleNotFoundError as error:
        if name not in _EXTRAS:
            raise
        needed = (
            f"edgewater.{name} needs {error.name}, which is not installed: pip install 'edgewater[{_EXTRAS[name]}]'"
        )
        raise ModuleNotFoundError(needed, name=error.name) from None
    globals()[name] = found
    return found


def __dir__() -> list[str]:
    return sorted({*globals(), *_MODULES})
