"""The argument of `edgewater login`: `HOST:PORT#TOKEN`, with which a person gets a certificate for the controller.

HOST:PORT is the controller. TOKEN is a whole enrollment token, because on a cluster the CA runs on another host.
"""

from __future__ import annotations

from dataclasses import dataclass

from edgewater.errors import DecodeError, SettingsError

from .enrollment_messages import EnrollmentToken, parse_ca_url

CONTROLLER_PORT = 8444


@dataclass(frozen=True, slots=True)
class LoginToken:
    """The controller's `host:port`, and the one-time token of a user. The text form is a secret."""

    controller: str
    token: EnrollmentToken

    def text(self) -> str:
        """Return the login token in the form that users copy."""
        return f"{self.controller}#{self.token.text()}"

    @classmethod
    def read(cls, text: str) -> LoginToken:
        """Parse a login token. Raise DecodeError, without revealing the text, if it is incomplete or invalid."""
        controller, _, token = "".join(text.removeprefix("\N{BYTE ORDER MARK}").split()).rpartition("#")
        try:
            parse_ca_url(f"https://{controller}")
            return cls(controller, EnrollmentToken.read(token))
        except (DecodeError, SettingsError):
            raise DecodeError(
                "`edgewater login` needs all of HOST:PORT#TOKEN, as `edgewater enroll user:NAME` prints it on the "
                "server; the line with which devices join does not work here"
            ) from None
