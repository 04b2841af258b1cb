"""Read and write the console's cookies, which no script may see."""

from typing import Literal

from edgewater_server.console.asgi_types import Message


def read_cookie(scope: Message, cookie_name: str) -> str:
    """Return the value of a request's cookie, or "" if it has none of that name."""
    header = ";".join(value.decode("latin-1") for name, value in scope["headers"] if name.lower() == b"cookie")
    cookies = (cookie.strip().partition("=") for cookie in header.split(";"))
    return next((value for name, _, value in cookies if name == cookie_name), "")


def format_cookie(
    name: str, value: str, path: str, life_s: int, same_site: Literal["Strict", "Lax"], *, is_secure: bool
) -> str:
    """Return the value of a Set-Cookie header."""
    secure = "; Secure" if is_secure else ""
    return f"{name}={value}; Path={path}; Max-Age={life_s}; HttpOnly; SameSite={same_site}{secure}"
