"""Where an object store is and how to get in: one description, of which each library is told in its own words.

The place is a URL, `s3://bucket/prefix`; everything else are the variables of the environment that other S3 tools
read too: AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL (none: Amazon's), AWS_REGION or AWS_DEFAULT_REGION, AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN. Without keys each library asks the machine for its role.

Keys are in no `repr` and no message. **Bounds**: what S3 allows - buckets of 3 to 63 characters, keys of 1024 bytes,
of which the prefix may have `PREFIX_BYTES_MAX`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from edgewater.errors import StopError, quoted

__all__ = [
    "ATTEMPTS_MAX",
    "BACKOFF_MAX_S",
    "CONNECT_TIMEOUT_S",
    "PREFIX_BYTES_MAX",
    "REQUEST_TIMEOUT_S",
    "RETRY_S",
    "StoreAddress",
    "is_url",
]

PREFIX_BYTES_MAX = 512

CONNECT_TIMEOUT_S = 5
REQUEST_TIMEOUT_S = 20
RETRY_S = 30
"""For so long an operation is tried again; the last try may end REQUEST_TIMEOUT_S later."""
BACKOFF_MAX_S = 2.0
ATTEMPTS_MAX = 10

_REGION = "us-east-1"
"""What S3 clients take where no region is named, and stores that are not Amazon's do not mind."""
_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
# No empty part, no dots alone, none of the characters that S3 advises against or that would need escaping in URLs.
_PREFIX = re.compile(r"(?!\.{1,2}(?:/|$))[A-Za-z0-9._=-]+(?:/(?!\.{1,2}(?:/|$))[A-Za-z0-9._=-]+)*")


def is_url(place: str) -> bool:
    """Whether `place` is a URL and no directory."""
    return "://" in place


@dataclass(frozen=True, slots=True)
class StoreAddress:
    """A bucket, the prefix of a lake in it, and how to get there."""

    bucket: str
    prefix: str
    endpoint: str | None = None
    region: str = _REGION
    access_key_id: str | None = field(default=None, repr=False)
    secret_access_key: str | None = field(default=None, repr=False)
    session_token: str | None = field(default=None, repr=False)

    @classmethod
    def of(cls, url: str, environment: Mapping[str, str]) -> StoreAddress:
        """From `s3://bucket/prefix` and the variables of `environment`. StopError naming what is wrong."""
        scheme, _, place = url.partition("://")
        if scheme != "s3":
            raise StopError(f"{quoted(url)} is no place for a lake; give a directory, or s3://bucket/prefix")
        bucket, _, prefix = place.partition("/")
        prefix = prefix.rstrip("/")
        if not _BUCKET.fullmatch(bucket):
            raise StopError(
                f"{quoted(url)} has no name of a bucket (3 to 63 of a-z, 0-9, - and .) behind s3://; "
                "keys and the endpoint are not part of it, they are variables: AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL"
            )
        if not _PREFIX.fullmatch(prefix) or len(prefix) > PREFIX_BYTES_MAX:
            raise StopError(
                f"{quoted(url)} needs a prefix for the lake, as in s3://{bucket}/lake: parts of letters, digits, ., _, "
                f"= and - with single / between them, at most {PREFIX_BYTES_MAX} bytes"
            )

        def variable(*names: str) -> str | None:
            return next((environment[name] for name in names if environment.get(name)), None)

        key, secret = variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")
        if (key is None) != (secret is None):
            there, absent = ("ID", "SECRET") if secret is None else ("SECRET", "ID")
            names = {"ID": "AWS_ACCESS_KEY_ID", "SECRET": "AWS_SECRET_ACCESS_KEY"}
            raise StopError(f"{names[there]} is set and {names[absent]} is not; set both, or none to use a role")
        return cls(
            bucket,
            prefix,
            _checked(variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")),
            variable("AWS_REGION", "AWS_DEFAULT_REGION") or _REGION,
            key,
            secret,
            variable("AWS_SESSION_TOKEN") if key else None,
        )

    def __str__(self) -> str:
        return f"s3://{self.bucket}/{self.prefix}"

    @property
    def server(self) -> str:
        """For messages."""
        return self.endpoint or f"Amazon S3 in {self.region}"

    @property
    def allows_http(self) -> bool:
        """Whether the endpoint is one without TLS, which is taken as it is given."""
        return self.endpoint is not None and self.endpoint.startswith("http://")

    def options(self) -> dict[str, str]:
        """Bucket, endpoint, region and keys by the names that obstore and deltalake share."""
        named = {
            "endpoint": self.endpoint,
            "region": self.region,
            "access_key_id": self.access_key_id,
            "secret_access_key": self.secret_access_key,
            "session_token": self.session_token,
        }
        return {f"aws_{name}": value for name, value in named.items() if value}


def _checked(endpoint: str | None) -> str | None:
    if endpoint is None:
        return None
    parts = urlsplit(endpoint)
    try:
        port = parts.port
    except ValueError:
        port = -1
    whole = parts.scheme in ("http", "https") and parts.hostname and parts.path in ("", "/") and not parts.query
    if not whole or port == -1 or parts.username is not None or parts.password is not None:
        raise StopError(
            f"AWS_ENDPOINT_URL is {quoted(endpoint)}; give it as https://host:port, or http:// without TLS, "
            "without keys and path"
        )
    return endpoint.rstrip("/")
