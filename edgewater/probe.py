"""`python -m edgewater.probe live|ready`: ask the service at EDGEWATER_HEALTH_ADDRESS, for an image's health check.

It prints the answer, and exits with 0 if that is "ok" and with 1 otherwise. It runs every few seconds, so it imports
almost nothing.
"""

from __future__ import annotations

import os
import socket
import sys

ADDRESS_VARIABLE = "EDGEWATER_HEALTH_ADDRESS"
PATHS = {"live": "/livez", "ready": "/readyz"}
_TIMEOUT_S = 5.0
_LOOPBACK_FOR = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing listens here


def parse_address(text: str) -> tuple[str, int]:
    """Return the host and port of `HOST:PORT`. Raise ValueError with a message for the user if it is invalid."""
    host, _, port = text.rpartition(":")
    if not (host.strip("[]") and "/" not in host and port.isascii() and port.isdecimal() and 0 < int(port) < 65536):
        raise ValueError(f"{ADDRESS_VARIABLE} is {text[:80]!r}; use HOST:PORT, for example 127.0.0.1:9090")
    return host.strip("[]"), int(port)


def _ask(host: str, port: int, path: str) -> tuple[bool, str]:
    try:
        with socket.create_connection((_LOOPBACK_FOR.get(host, host), port), _TIMEOUT_S) as connection:
            connection.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            with connection.makefile("rb") as response:
                head, _, body = response.read(64 * 1024).partition(b"\r\n\r\n")
    except OSError as error:
        return False, f"no answer on port {port}: {error.strerror or error}"
    return head.startswith(b"HTTP/1.1 200 "), body.decode(errors="replace").strip()


def main(words: list[str]) -> int:
    """Run the probe and return the exit status. It is never 2, which Docker reserves."""
    if len(words) != 1 or words[0] not in PATHS:
        print("usage: python -m edgewater.probe live|ready", file=sys.stderr)
        return 1
    try:
        host, port = parse_address(os.environ.get(ADDRESS_VARIABLE, ""))
    except ValueError as error:
        print(error, file=sys.stderr)
        return 1
    is_ok, text = _ask(host, port, PATHS[words[0]])
    print(text)
    return 0 if is_ok else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
