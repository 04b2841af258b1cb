"""Read the parameters in a request's query string."""

from collections.abc import Mapping

from edgewater.errors import RejectError, quote_value


def get_number_param(
    params: Mapping[str, str], name: str, default: float | None = None, expected: str = "a number"
) -> float:
    """Return a parameter as a number. Raise RejectError if it is not one, or is missing and has no default."""
    text = params.get(name)
    if text is None and default is not None:
        return default

    try:
        number = float(text or "")
    except ValueError:
        number = float("nan")
    if not abs(number) < 1e15:
        raise RejectError(f"{name}={quote_value(text or '')} is not {expected}")
    return number
