"""Talk to the OpenID Connect provider with Authlib: the authorization code flow with PKCE, and signing out.

Importing this module takes 18 MB, so only a sign-in does. No token leaves it.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

import httpx2
from authlib.common.errors import AuthlibBaseError
from authlib.integrations.base_client import MismatchingStateError
from authlib.integrations.starlette_client import OAuth
from joserfc.errors import JoseError
from starlette.requests import Request

from edgewater.errors import StopError
from edgewater.settings.secret_references import resolve_secret
from edgewater_server.console.asgi_types import Message

from .oidc_config import OidcConfig
from .oidc_problems import Problem, SignOnError

TIMEOUT_S = 10.0
_SCOPES = {"email": "openid email", "preferred_username": "openid profile"}


class Identity(NamedTuple):
    """Who has signed in at the provider. `name` is None if the claim is missing, or is an unverified address."""

    subject: str
    name: str | None


class OidcClient:
    """All methods raise SignOnError. Authlib keeps a flow's state, nonce and verifier in `scope["session"]`."""

    def __init__(self, config: OidcConfig) -> None:
        try:
            secret = resolve_secret(config.client_secret, config.folder, "console")
        except StopError as error:
            raise SignOnError(Problem.PROVIDER, f"[console] oidc_client_secret: {error}") from None

        self._config = config
        self._client: Any = OAuth().register(
            "console",
            client_id=config.client_id,
            client_secret=secret,
            issuer=config.issuer,  # Discovery must return exactly this.
            server_metadata_url=f"{config.issuer.rstrip('/')}/.well-known/openid-configuration",
            client_kwargs={"scope": _SCOPES[config.claim], "code_challenge_method": "S256", "timeout": TIMEOUT_S},
        )

    async def start(self, scope: Message) -> str:
        """Begin a flow, and return the address of the provider's sign-in page."""
        with _translate_errors():
            response = await self._client.authorize_redirect(Request(scope), f"{self._config.url}oidc/callback")
        return str(response.headers["location"])

    async def finish(self, scope: Message) -> Identity:
        """Exchange the code in a callback for the identity in a valid ID token."""
        audience = {"aud": {"essential": True, "value": self._config.client_id}}
        with _translate_errors():
            token = await self._client.authorize_access_token(Request(scope), claims_options=audience)
            # Without an ID token, Authlib has verified nothing.
            if "id_token" not in token or not token["userinfo"]["sub"]:
                raise SignOnError(Problem.PROVIDER, "the provider sent no ID token with a subject")

            claims = token["userinfo"]
            subject = str(claims["sub"])
            if self._lacks_name(claims) and "userinfo_endpoint" in self._client.server_metadata:
                claims = await self._client.userinfo(token=token)

        name = claims.get(self._config.claim)
        is_verified = self._config.claim != "email" or claims.get("email_verified") is True
        return Identity(subject, name if isinstance(name, str) and is_verified else None)

    def _lacks_name(self, claims: Mapping[str, Any]) -> bool:
        claim = self._config.claim
        return claim not in claims or (claim == "email" and "email_verified" not in claims)

    async def find_sign_out_url(self) -> str | None:
        """Return the address that ends the session at the provider, or None if it has none."""
        with _translate_errors():
            if not (await self._client.load_server_metadata()).get("end_session_endpoint"):
                return None
            logout = await self._client.create_logout_url(
                f"{self._config.url}signin.html", client_id=self._config.client_id
            )
        return str(logout["url"])


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except MismatchingStateError:
        raise SignOnError(Problem.EXPIRED, "the state is not that of this browser's sign-in") from None
    except AuthlibBaseError as error:
        problem = Problem.DENIED if error.error == "access_denied" else Problem.PROVIDER
        raise SignOnError(problem, str(error)) from None
    # Authlib raises the built-in ones for answers that are not JSON, or that lack a field.
    except (httpx2.HTTPError, JoseError, ValueError, KeyError, TypeError, AttributeError, RuntimeError) as error:
        raise SignOnError(Problem.PROVIDER, f"the provider failed: {type(error).__name__}: {error}") from None
