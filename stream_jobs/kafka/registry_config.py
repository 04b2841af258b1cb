"""Parse the keys with which a mapping or a receiver names a schema registry."""

from pathlib import Path
from urllib.parse import urlsplit

from edgewater.settings.secret_references import SECRET_PREFIXES
from edgewater.settings.toml_table import TomlTable

from .schema_registry import RegistrySettings

REGISTRY_OPTIONS = ("registry_user", "registry_password", "registry_ca_file", "registry_identity")


def parse_registry(table: TomlTable, folder: Path) -> RegistrySettings | None:
    """No error shows the URL or the password, because either may be a secret."""
    if "schema_registry" not in table:
        for key in REGISTRY_OPTIONS:
            if key in table:
                table.fail(f'{key} is for a schema registry; write schema_registry = "URL" too', key)
        return None

    url = table.text("schema_registry")
    if "@" in url:
        table.fail("write the registry's login in registry_user and registry_password", "schema_registry")
    if not _is_web_address(url):
        table.fail('write a URL, as in schema_registry = "https://registry.example:8081"', "schema_registry")
    if ("registry_user" in table) != ("registry_password" in table):
        table.fail("a login needs both registry_user and registry_password", "schema_registry")
    if "registry_password" in table and not table.text("registry_password").startswith(SECRET_PREFIXES):
        table.fail(
            'this file gets copied and displayed, so write registry_password = "file:PATH" or "env:NAME"',
            "registry_password",
        )
    for key in ("registry_ca_file", "registry_identity"):
        if key in table and not url.startswith("https:"):
            table.fail(f"{key} is for TLS, so schema_registry must start with https://", key)

    return RegistrySettings(
        url=url,
        user=table.text("registry_user"),
        password=table.text("registry_password"),
        ca_file=table.text("registry_ca_file"),
        identity=table.text("registry_identity"),
        folder=str(folder.absolute()),
    )


def _is_web_address(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_host = bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return has_host and url.startswith(("http://", "https://")) and not (parts.query or parts.fragment)
