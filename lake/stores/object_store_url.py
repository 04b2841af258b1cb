"""The location and credentials of an object store, in one description from which each library is configured.

The location is a URL, `s3://bucket/prefix`. The rest comes from the environment variables that other S3 tools read:
AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL (by default Amazon's), AWS_REGION or AWS_DEFAULT_REGION, AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN. Without keys, each library uses the machine's role.

Guarantees: credentials appear in no `repr` and no message.

Limits: S3 allows bucket names of 3 to 63 characters and object keys of 1024 bytes, of which the prefix may use
`PREFIX_BYTES_MAX`.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from edgewater.errors import StopError, quote_value

PREFIX_BYTES_MAX = 512

CONNECT_TIMEOUT_S = 5
REQUEST_TIMEOUT_S = 20
RETRY_S = 30
"""How long an operation is retried. The last attempt may end `REQUEST_TIMEOUT_S` later."""
BACKOFF_FIRST_S = 0.05
BACKOFF_MAX_S = 2.0

_DEFAULT_REGION = "us-east-1"
"""The default region of S3 clients. Stores other than Amazon's accept it too."""
_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
# Forbid empty segments, `.` and `..`, and characters that S3 advises against or that URLs must escape.
_PREFIX = re.compile(r"(?!\.{1,2}(?:/|$))[A-Za-z0-9._=-]+(?:/(?!\.{1,2}(?:/|$))[A-Za-z0-9._=-]+)*")


def is_url(location: str) -> bool:
    """Return True if `location` is a URL rather than a directory."""
    return "://" in location


@dataclass(frozen=True, slots=True)
class StoreAddress:
    """A bucket, the prefix of a lake in it, and the endpoint and credentials."""

    bucket: str
    prefix: str
    endpoint: str | None = None
    region: str = _DEFAULT_REGION
    access_key_id: str | None = field(default=None, repr=False)
    secret_access_key: str | None = field(default=None, repr=False)
    session_token: str | None = field(default=None, repr=False)

    @classmethod
    def parse(cls, url: str, environment: Mapping[str, str]) -> StoreAddress:
        """Parse `s3://bucket/prefix` and the variables in `environment`. Raise StopError if any is invalid."""
        scheme, _, location = url.partition("://")
        if scheme != "s3":
            raise StopError(f"{quote_value(url)} is not a valid lake location; give a directory, or s3://bucket/prefix")
        bucket, _, prefix = location.partition("/")
        prefix = prefix.rstrip("/")
        if not _BUCKET.fullmatch(bucket):
            raise StopError(
                f"{quote_value(url)} has no valid bucket name (3 to 63 of a-z, 0-9, - and .) after s3://; "
                "keys and the endpoint are not part of it, they are variables: AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL"
            )
        if not _PREFIX.fullmatch(prefix) or len(prefix) > PREFIX_BYTES_MAX:
            raise StopError(
                f"{quote_value(url)} needs a prefix for the lake, as in s3://{bucket}/lake: "
                "parts of letters, digits, ., _, "
                f"= and - with single / between them, at most {PREFIX_BYTES_MAX} bytes"
            )

        def variable(*names: str) -> str | None:
            return next((environment[name] for name in names if environment.get(name)), None)

        key = variable("AWS_ACCESS_KEY_ID")
        secret = variable("AWS_SECRET_ACCESS_KEY")
        if (key is None) != (secret is None):
            present, absent = ("ID", "SECRET") if secret is None else ("SECRET", "ID")
            names = {"ID": "AWS_ACCESS_KEY_ID", "SECRET": "AWS_SECRET_ACCESS_KEY"}
            raise StopError(f"{names[present]} is set and {names[absent]} is not; set both, or none to use a role")
        return cls(
            bucket,
            prefix,
            _validate_endpoint(variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")),
            variable("AWS_REGION", "AWS_DEFAULT_REGION") or _DEFAULT_REGION,
            key,
            secret,
            variable("AWS_SESSION_TOKEN") if key else None,
        )

    def __str__(self) -> str:
        return f"s3://{self.bucket}/{self.prefix}"

    @property
    def server(self) -> str:
        """The server's name for use in messages."""
        return self.endpoint or f"Amazon S3 in {self.region}"

    @property
    def allows_http(self) -> bool:
        """Whether the user has configured an endpoint without TLS."""
        return self.endpoint is not None and self.endpoint.startswith("http://")

    def options(self) -> dict[str, str]:
        """Return the endpoint, region and credentials under the option names that obstore and deltalake share."""
        named = {
            "endpoint": self.endpoint,
            "region": self.region,
            "access_key_id": self.access_key_id,
            "secret_access_key": self.secret_access_key,
            "session_token": self.session_token,
        }
        return {f"aws_{name}": value for name, value in named.items() if value}


def _validate_endpoint(endpoint: str | None) -> str | None:
    if endpoint is None:
        return None
    parts = urlsplit(endpoint)
    try:
        port = parts.port
    except ValueError:
        port = -1
    is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.path in ("", "/") and not parts.query
    if not is_valid or port == -1 or parts.username is not None or parts.password is not None:
        raise StopError(
            f"AWS_ENDPOINT_URL is {quote_value(endpoint)}; give it as https://host:port, or http:// without TLS, "
            "without keys and path"
        )
    return endpoint.rstrip("/")
