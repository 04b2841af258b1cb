"""The settings of `edgewater console`, section `console`."""

from dataclasses import dataclass

from edgewater.settings.loading import setting


@dataclass(frozen=True, kw_only=True)
class ConsoleSettings:
    """Settings of the web console."""

    url: str = setting(
        "",
        help="address at which browsers reach the console through a proxy or a forwarded port, such as "
        "https://example.com/edgewater/; with it, everyone must sign in",
    )
    trusted_proxies: str = setting(
        "",
        help="addresses or networks of the reverse proxies that end TLS, separated by commas; the console then serves "
        "plain HTTP, to them and to this machine only, and takes the client's address from their X-Forwarded-For",
    )
    host_names: str = setting(
        "",
        help="further names by which other machines reach the console and its PostgreSQL port directly, separated by "
        "commas; the certificate includes them",
    )
    admin_password_file: str = setting(
        "", help="file with a password for the user admin, who is created at a start if there has never been a user"
    )
    oidc_issuer: str = setting(
        "",
        help="issuer of the OpenID Connect provider for single sign-on, such as https://id.example.com/realms/plant; "
        "it needs url",
    )
    oidc_client_id: str = setting("", help="client id of the console at that provider")
    oidc_client_secret: str = setting(
        "", secret=True, help="client secret of the console at that provider, or env:NAME or file:PATH"
    )
    oidc_claim: str = setting(
        "email",
        choices=("email", "preferred_username"),
        help="claim that must match the name of a user at the first single sign-on; an email must be verified",
    )
    map_tiles: str = setting(
        "",
        secret=True,
        help="address from which browsers load the background of maps, such as "
        "https://tiles.example.com/{z}/{x}/{y}.png; without it, they contact no other server",
    )
    map_attribution: str = setting("", help="plain text on each map that credits the authors of the tiles")
    postgres_port: int = setting(
        0,
        minimum=0,
        maximum=65535,
        help="port at which BI tools read the lake with PostgreSQL's protocol, such as 5432; it requires TLS and a "
        "user of the console; 0: off",
    )
    postgres_dialect: str = setting(
        "postgresql",
        choices=("postgresql", "duckdb"),
        help="whose answers that port gives where the two differ, as in 7 / 2; duckdb: as in the console",
    )
