"""Talk to a schema registry by Confluent's REST protocol, and handle the header that names a record's schema."""

import base64
import ssl
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated
from urllib.parse import quote

import msgspec

from edgewater.errors import DecodeError, RetryError, StopError, quote_value
from edgewater.limits import MIB
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.settings.secret_references import resolve_secret
from edgewater.tls.identity import client_context
from edgewater.tls.server_check import create_anonymous_context

if TYPE_CHECKING:
    import urllib3

HEADER_BYTES = 5
"""A zero byte and the schema's id come before the data of a record."""
TIMEOUT_S = 5.0
_ANSWER_BYTES_MAX = 16 * MIB
_SCHEMA_NOT_FOUND = 40403


class RegistryError(RetryError):
    """The registry cannot be reached, refuses the request, or gives an answer that cannot be used."""


class UnknownSchemaError(DecodeError):
    """The registry has answered that it has no such schema."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RegistrySettings:
    url: str
    user: str = ""
    password: str = ""
    """Where the password is, as `env:NAME` or `file:PATH`."""
    ca_file: str = ""
    identity: str = ""
    """The folder with the TLS key and certificate, if the registry asks for them."""
    folder: str = ""
    """The folder of the settings file, where relative paths start."""


class SchemaReference(msgspec.Struct, frozen=True):
    name: str
    subject: str
    version: int


class RegisteredSchema(msgspec.Struct, frozen=True):
    text: str = msgspec.field(name="schema")
    type: str | None = msgspec.field(name="schemaType", default=None)
    """`PROTOBUF`, `JSON` or `AVRO`. Registries leave out the last, and some leave out all."""
    references: list[SchemaReference] | None = None


class _Registration(msgspec.Struct):
    id: Annotated[int, msgspec.Meta(ge=0, lt=2**32)]


class _ErrorAnswer(msgspec.Struct):
    error_code: int = 0
    message: str | None = None


def read_schema_id(record: bytes) -> int | None:
    """Return the schema id in the header of a key or value, or None if it has no header."""
    if len(record) < HEADER_BYTES or record[0]:
        return None
    return int.from_bytes(record[1:HEADER_BYTES])


def build_header(schema_id: int) -> bytes:
    """Reverse `read_schema_id()`."""
    return schema_id.to_bytes(HEADER_BYTES)


class SchemaRegistry:
    """A client whose calls block. They raise RegistryError, whose message never has the password.

    `service` is the one that needs the password, for the message if it is missing.
    """

    def __init__(self, settings: RegistrySettings, service: str = "mapping") -> None:
        self.settings = settings
        self._service = service
        self._pool: urllib3.PoolManager | None = None

    def fetch_schema(self, schema_id: int, *, serialized: bool = False) -> RegisteredSchema:
        """Raise UnknownSchemaError if there is none. `serialized` asks for Protobuf as a descriptor in base64."""
        try:
            return self._get_schema(f"schemas/ids/{schema_id}", serialized=serialized)
        except UnknownSchemaError:
            raise UnknownSchemaError(f"the schema registry {self.settings.url} has no schema {schema_id}") from None

    def fetch_reference(self, reference: SchemaReference, *, serialized: bool = False) -> RegisteredSchema:
        path = f"subjects/{quote(reference.subject, safe='')}/versions/{reference.version}"
        # Old records may need a version that has been deleted since.
        return self._get_schema(path, serialized=serialized, deleted="true")

    def register_schema(self, subject: str, avro_schema: str) -> int:
        """Add a schema to `subject`, unless it is there already, and return its id."""
        path = f"subjects/{quote(subject, safe='')}/versions"
        return self._call("POST", path, _Registration, content=msgspec.json.encode({"schema": avro_schema})).id

    def check_connection(self) -> None:
        """Log in, and change nothing."""
        self._call("GET", "subjects", list[str])

    def _get_schema(self, path: str, *, serialized: bool, **query: str) -> RegisteredSchema:
        if serialized:
            query["format"] = "serialized"
        return self._call("GET", path, RegisteredSchema, query=query)

    def _call[T](
        self, method: str, path: str, answer: type[T], query: dict[str, str] | None = None, content: bytes | None = None
    ) -> T:
        status, body = self._request(method, path, query, content)
        try:
            if status == 200:
                return msgspec.json.decode(body, type=prepare_type(answer))
            error = msgspec.json.decode(body, type=prepare_type(_ErrorAnswer))
        except DECODE_ERRORS:
            error = _ErrorAnswer(message="this is no answer of a schema registry")

        problem = f"the schema registry {self.settings.url} answers {status} for /{path}"
        if error.error_code == _SCHEMA_NOT_FOUND:
            raise UnknownSchemaError(problem)
        if status in (401, 403):
            raise RegistryError(f"{problem}; check registry_user and registry_password")
        if status == 409:
            raise RegistryError(
                f"{problem}, because the schema is incompatible with an earlier one; give the columns their earlier "
                f"types, or change the subject's compatibility: {quote_value(error.message or '')}"
            )
        raise RegistryError(f"{problem}: {quote_value(error.message or '')}")

    def _request(
        self, method: str, path: str, query: dict[str, str] | None, content: bytes | None
    ) -> tuple[int, bytes]:
        import urllib3

        url = f"{self.settings.url.rstrip('/')}/{path}"
        try:
            self._pool = self._pool or urllib3.PoolManager(timeout=TIMEOUT_S, ssl_context=self._create_tls_context())
            # Redirects are not followed, so that the password goes nowhere else.
            headers = self._build_headers()
            if content is not None:
                headers["Content-Type"] = "application/vnd.schemaregistry.v1+json"
            response = self._pool.request(
                method, url, body=content, fields=query, headers=headers, retries=False, preload_content=False
            )
            with response:
                return response.status, response.read(_ANSWER_BYTES_MAX)
        except (urllib3.exceptions.HTTPError, OSError, StopError) as error:
            self._pool = None  # The next attempt reads the certificates again.
            raise RegistryError(f"cannot ask the schema registry {self.settings.url}: {error}") from None

    def _build_headers(self) -> dict[str, str]:
        headers = {"Accept": "application/vnd.schemaregistry.v1+json, application/json"}
        if self.settings.user:
            password = resolve_secret(self.settings.password, self.settings.folder, self._service)
            login = base64.b64encode(f"{self.settings.user}:{password}".encode()).decode()
            headers["Authorization"] = f"Basic {login}"
        return headers

    def _create_tls_context(self) -> ssl.SSLContext | None:
        settings = self.settings
        if not settings.url.startswith("https:"):
            return None

        ca_file = Path(settings.folder, Path(settings.ca_file).expanduser()) if settings.ca_file else None
        if settings.identity:
            return client_context(Path(settings.folder, Path(settings.identity).expanduser()), ca_file=ca_file)
        try:
            return create_anonymous_context(None, ca_file)
        except OSError as error:
            raise StopError(f"registry_ca_file {ca_file} cannot be used: {error}") from None
