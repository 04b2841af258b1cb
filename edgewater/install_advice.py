"""Word the advice on installing Edgewater's extras.

Edgewater is not on PyPI, so anybody could publish a package under its name. No advice may let pip look that name up.
"""

__all__ = ["advise_install"]


def advise_install(extra: str) -> str:
    """Return the instruction for installing the packages of `extra`, for the end of a message."""
    return f"pip install '.[{extra}]' in your clone of Edgewater"
