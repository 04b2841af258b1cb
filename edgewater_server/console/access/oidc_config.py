"""Check the settings of single sign-on, without loading Authlib or contacting the provider."""

import importlib.util
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from edgewater.errors import SettingsError, quote_value, redact_url
from edgewater.install_advice import advise_install
from edgewater.system.network.listen_addresses import is_loopback
from edgewater_server.stack_files.console_settings import ConsoleSettings

from .proxy import PublicUrl, parse_proxy_config


@dataclass(frozen=True, slots=True)
class OidcConfig:
    """The console as a client of an OpenID Connect provider. `claim` is matched with a name at the first sign-in.

    `client_secret` may be `env:NAME` or `file:PATH`, and `folder` is that of the settings file.
    """

    url: PublicUrl
    issuer: str
    client_id: str
    client_secret: str = field(repr=False)
    claim: str
    folder: str


def parse_oidc_config(settings: ConsoleSettings, file: Path | None = None) -> OidcConfig | None:
    """Return None if single sign-on is off. Raise SettingsError if a setting is invalid or a library is missing."""
    values = {
        "oidc_issuer": settings.oidc_issuer,
        "oidc_client_id": settings.oidc_client_id,
        "oidc_client_secret": settings.oidc_client_secret,
    }
    if not any(values.values()):
        return None

    url = parse_proxy_config(settings).url
    missing = [name for name, value in {**values, "url": url}.items() if not value]
    if missing or url is None:
        raise SettingsError(f"single sign-on also needs [console] {' and '.join(missing)}")
    if not _is_valid_issuer(settings.oidc_issuer):
        raise SettingsError(
            f"[console] oidc_issuer is {quote_value(redact_url(settings.oidc_issuer))}; write https://HOST[/PATH], "
            "without a user, a query or /.well-known/openid-configuration"
        )
    if any(importlib.util.find_spec(name) is None for name in ("authlib", "httpx2")):
        raise SettingsError(f"[console] oidc_issuer needs Authlib and httpx2: {advise_install('oidc')}")

    folder = str((Path() if file is None else file.parent).absolute())
    return OidcConfig(
        url, settings.oidc_issuer, settings.oidc_client_id, settings.oidc_client_secret, settings.oidc_claim, folder
    )


def _is_valid_issuer(issuer: str) -> bool:
    try:
        parts = urlsplit(issuer)
        if not parts.hostname or parts.port == 0:
            return False
    except ValueError:
        return False
    is_private = parts.scheme == "https" or (parts.scheme == "http" and is_loopback(parts.hostname))
    return is_private and not (parts.username or parts.query or parts.fragment or "/.well-known/" in parts.path)
