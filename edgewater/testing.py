"""Test kits that need no running service: `FunctionKit` tests functions and `JobKit` tests jobs.

    from edgewater.testing import FunctionKit

    def test_the_boiler():
        kit = FunctionKit("boiler.py")
        kit.advance(1)
        assert kit.rows("readings")[0]["value"] == 71.5

Each kit is imported on first use, so `FunctionKit` needs none of the server's libraries. The types are in
`testing.pyi`.
"""

from __future__ import annotations

__all__ = ["FunctionKit", "JobKit"]  # noqa: F822 - found by __getattr__

_MODULES = {"FunctionKit": "edge_agent.testing", "JobKit": "stream_jobs.testing"}


def __getattr__(name: str) -> object:
    from importlib import import_module

    from .import_guard import import_own_package

    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    import_own_package(_MODULES[name].partition(".")[0])
    return getattr(import_module(_MODULES[name]), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
