"""Decide who may send over HTTP: the tokens of the mappings, TLS, and the trusted proxies.

Guarantees: no error message contains a token, and the time of a check does not depend on how much of a token is right.
While a mapping's token file is not valid, no token selects that mapping.
"""

import base64
import hashlib
import hmac
import os
import ssl
from collections.abc import Iterator, Sequence
from collections.abc import Mapping as Map
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import SettingsError, StopError, quote_value
from edgewater.settings.secret_references import locate_secret_file, resolve_secret
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.system.network.trusted_proxies import parse_peer_address, parse_trusted_proxies
from edgewater.tls.identity import public_server_context
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.settings import MappingSettings

from .refusals import RefusedRequestError

TOKEN_CHARACTERS_MIN = 16
_TOKEN_PARAMETERS = ("p", "token")
"""InfluxDB 1 has the password in `p`. `token` is for webhooks that cannot send a header."""


class _Token(NamedTuple):
    text: str
    mapping: Mapping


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

        _check_relay_host(settings)
        self.partner_hosts: frozenset[str] = frozenset()
        """The services that pass connections on to this one, after checking their peers."""

        self._tokens: dict[bytes, _Token] = {}
        """The tokens by their digests. The table is replaced as a whole, because the HTTP thread reads it."""
        self.problems: dict[str, str] = {}
        """The reasons why mappings are closed, by their names."""
        self._reloaded_mappings: list[Mapping] = []
        self.set_mappings(mappings)

    def set_mappings(self, mappings: Sequence[Mapping]) -> None:
        """Admit the tokens of these mappings only. Raise SettingsError, and change nothing, if a new one is invalid."""
        tokens: dict[bytes, _Token] = {}
        for mapping in mappings:
            # Known tokens are not read again, because a pipe can be read only once.
            tokens |= _index_tokens(mapping, self.get_tokens(mapping) or _read_tokens(mapping), tokens)

        reloaded = {mapping.http_token for mapping in self._reloaded_mappings}
        self._tokens = tokens
        self._reloaded_mappings = [
            mapping for mapping in mappings if mapping.http_token in reloaded or _has_token_file(mapping)
        ]
        names = {mapping.name for mapping in self._reloaded_mappings}
        self.problems = {name: problem for name, problem in self.problems.items() if name in names}

    def reload_tokens(self) -> None:
        """Read the token files again. A mapping whose file is not valid is closed until it is."""
        for mapping in self._reloaded_mappings:
            try:
                own_tokens = _index_tokens(mapping, _read_tokens(mapping), self._tokens)
            except SettingsError as error:
                self.problems[mapping.name] = f"{error}; meanwhile the mapping refuses all requests"
                continue
            other_tokens = {digest: token for digest, token in self._tokens.items() if token.mapping is not mapping}
            self._tokens = other_tokens | own_tokens
            self.problems.pop(mapping.name, None)

    def get_tokens(self, mapping: Mapping) -> list[str]:
        return [token.text for token in self._tokens.values() if token.mapping.http_token == mapping.http_token]

    def admits_peer(self, host: str) -> bool:
        if not self._proxies or host in self.partner_hosts:
            return True
        peer = parse_peer_address(host)
        return peer is not None and (peer.is_loopback or any(peer in network for network in self._proxies))

    def check_peer(self, host: str) -> None:
        """Raise RefusedRequestError if the client at `host` has bypassed the trusted proxies."""
        if not self.admits_peer(host):
            raise RefusedRequestError(403, f"send through the proxy; {host} is not in [mapping] http_trusted_proxies")

    def find_mapping(self, authorization: str, parameters: Map[str, str]) -> Mapping:
        """Return the mapping whose token the request has. Raise RefusedRequestError if there is none."""
        digests = [_hash_token(token) for token in _list_tokens(authorization, parameters)]
        if not digests:
            raise RefusedRequestError(401, "the request has no token; send the header Authorization: Bearer TOKEN")

        matches = []
        for digest in digests:
            for expected, token in self._tokens.items():
                if hmac.compare_digest(digest, expected):
                    matches.append(token.mapping)
        if not matches:
            raise RefusedRequestError(401, "authorization failed: no mapping has this token")

        if matches[0].name in self.problems:
            # Senders keep their data after 503, whereas Telegraf drops it after 401.
            raise RefusedRequestError(503, "the server's token file is not valid; send the request again")
        return matches[0]


def _check_relay_host(settings: MappingSettings) -> None:
    if not (host := settings.http_relay_host):
        return
    address = parse_peer_address(host)
    if address is None or address.is_unspecified or str(address) != host:
        raise SettingsError(
            f"[mapping] http_relay_host is {quote_value(host)}; use this machine's IP address, such as 10.0.0.5"
        )


def _index_tokens(mapping: Mapping, texts: list[str], admitted_tokens: Map[bytes, _Token]) -> dict[bytes, _Token]:
    """Return a mapping's tokens by their digests. Raise SettingsError if another mapping has one of them."""
    tokens = {_hash_token(text): _Token(text, mapping) for text in texts}
    for digest, other in admitted_tokens.items():
        if digest in tokens and other.mapping is not mapping:
            raise SettingsError(
                f"{mapping.place}: the mappings {other.mapping.name} and {mapping.name} have the same token; the "
                "token selects the mapping, so give each its own"
            )
    return tokens


def _has_token_file(mapping: Mapping) -> bool:
    """Return False for a variable, which cannot change, and for a pipe, which can be read only once."""
    kind, _, location = mapping.http_token.partition(":")
    return kind == "file" and os.path.isfile(locate_secret_file(location, mapping.folder))


def _read_tokens(mapping: Mapping) -> list[str]:
    """Return one token for each line, so that senders can change to a new one while the old one still works."""
    subject = f"{mapping.place}: the http_token of mapping {mapping.name}"
    try:
        text = resolve_secret(mapping.http_token, mapping.folder, "mapping")
    except StopError as error:
        raise SettingsError(f"{subject}: {error}") from None

    tokens = [line.strip() for line in text.split("\n") if line.strip()]
    if not tokens or not all(map(_is_valid_token, tokens)):
        raise SettingsError(
            f"{subject} needs at least {TOKEN_CHARACTERS_MIN} ASCII characters and no space; "
            "`openssl rand -hex 24` prints one"
        )
    return tokens


def _is_valid_token(token: str) -> bool:
    return len(token) >= TOKEN_CHARACTERS_MIN and token.isascii() and token.isprintable() and " " not in token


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
