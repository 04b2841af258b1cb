"""Decide who may send over HTTP: the tokens of the mappings, TLS, and the trusted proxies.

Guarantees: no error message contains a token, and the time of a check does not depend on how much of a token is right.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import ssl
from collections.abc import Iterator, Sequence
from collections.abc import Mapping as Map
from pathlib import Path

from edgewater.errors import SettingsError, StopError
from edgewater.settings.secret_references import resolve_secret
from edgewater.system.listen_addresses import is_loopback
from edgewater.system.trusted_proxies import parse_peer_address, parse_trusted_proxies
from edgewater.tls.identity import public_server_context
from stream_jobs.mappings.rules import Mapping
from stream_jobs.mappings.settings import MappingSettings

from .refusals import RefusedRequestError

__all__ = ["HttpAccess"]

TOKEN_CHARACTERS_MIN = 16
_TOKEN_PARAMETERS = ("p", "token")
"""InfluxDB 1 has the password in `p`. `token` is for webhooks that cannot send a header."""


class HttpAccess:
    """The rules for the clients of one process."""

    def __init__(self, settings: MappingSettings, mappings: Sequence[Mapping]) -> None:
        """Read the tokens and the certificate. Raise SettingsError if they are invalid, or if the port is not safe."""
        self._proxies = parse_trusted_proxies(settings.http_trusted_proxies, "[mapping] http_trusted_proxies")
        self.tls: ssl.SSLContext | None = None
        if settings.http_certificate_dir:
            self.tls = public_server_context(Path(settings.http_certificate_dir).expanduser())
        elif not (is_loopback(settings.http_host) or self._proxies or settings.http_allow_plain):
            raise SettingsError(
                f"[mapping] http_host is {settings.http_host}, so tokens would cross the network in plain text; set "
                "http_certificate_dir for TLS, http_trusted_proxies for a proxy with TLS, or http_allow_plain = true"
            )
        self._mappings: dict[bytes, Mapping] = {}
        for mapping in mappings:
            other = self._mappings.setdefault(_hash_token(_read_token(mapping)), mapping)
            if other is not mapping:
                raise SettingsError(
                    f"{mapping.place}: the mappings {other.name} and {mapping.name} have the same token; the token "
                    "selects the mapping, so give each its own"
                )

    def check_peer(self, host: str) -> None:
        """Raise RefusedRequestError if the client at `host` has bypassed the trusted proxies."""
        if not self._proxies:
            return
        peer = parse_peer_address(host)
        if peer is None or not (peer.is_loopback or any(peer in network for network in self._proxies)):
            raise RefusedRequestError(403, f"send through the proxy; {host} is not in [mapping] http_trusted_proxies")

    def find_mapping(self, authorization: str, parameters: Map[str, str]) -> Mapping:
        """Return the mapping whose token the request has. Raise RefusedRequestError if there is none."""
        digests = [_hash_token(token) for token in _list_tokens(authorization, parameters)]
        if not digests:
            raise RefusedRequestError(401, "the request has no token; send the header Authorization: Bearer TOKEN")
        matches = [
            mapping
            for digest in digests
            for expected, mapping in self._mappings.items()
            if hmac.compare_digest(digest, expected)
        ]
        if not matches:
            raise RefusedRequestError(401, "authorization failed: no mapping has this token")
        return matches[0]


def _read_token(mapping: Mapping) -> str:
    subject = f"{mapping.place}: the http_token of mapping {mapping.name}"
    try:
        token = resolve_secret(mapping.http_token, "mapping").strip()
    except StopError as error:
        raise SettingsError(f"{subject}: {error}") from None
    if len(token) < TOKEN_CHARACTERS_MIN or not (token.isascii() and token.isprintable()) or " " in token:
        raise SettingsError(
            f"{subject} needs at least {TOKEN_CHARACTERS_MIN} ASCII characters and no space; "
            "`openssl rand -hex 24` prints one"
        )
    return token


def _hash_token(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()


def _list_tokens(authorization: str, parameters: Map[str, str]) -> Iterator[str]:
    """Yield whatever may be the token. InfluxDB's clients send a default password beside the real one."""
    scheme, _, credentials = authorization.strip().partition(" ")
    credentials = credentials.strip()
    if scheme.lower() == "basic":
        try:
            credentials = base64.b64decode(credentials).decode("latin-1")
        except ValueError:
            raise RefusedRequestError(401, "the credentials of Authorization: Basic are not base64") from None
    if authorization:
        yield credentials or scheme
    if ":" in credentials:
        # InfluxDB 1.8 takes `Token USER:PASSWORD` too.
        yield credentials.partition(":")[2]
    yield from (parameters[name] for name in _TOKEN_PARAMETERS if name in parameters)
