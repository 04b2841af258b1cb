"""The settings of `edgewater ca serve`, section `ca`."""

from __future__ import annotations

from dataclasses import dataclass

from edgewater.settings.loading import setting

__all__ = ["CaSettings"]


@dataclass(frozen=True, kw_only=True)
class CaSettings:
    """The server that devices and services ask for their certificates."""

    host: str = setting("127.0.0.1", help="address to listen on; 0.0.0.0: all of this machine's")
    port: int = setting(8443, help="port to listen on (0: any free one, see the status file)", minimum=0, maximum=65535)
    url: str = setting("", help="where devices reach it, https://host:port; empty: made of host and port")
    connections_max: int = setting(64, help="connections at once; more are closed", minimum=1, maximum=1000)
    request_timeout_s: float = setting(10.0, help="a connection is closed after so long", minimum=0.1, maximum=60)
    wrong_tokens_max: int = setting(
        20, help="wrong tokens of one address in a minute; after that it has to wait", minimum=1, maximum=10_000
    )
