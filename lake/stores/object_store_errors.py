"""Classify the errors of an S3-compatible store, and turn them into messages without the store's XML.

Errors arrive as text through obstore, deltalake and pyarrow. What they share are the codes of
https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html. An unrecognised error is treated as temporary.

Limits: a reason has at most `REASON_CHARACTERS_MAX` characters. Only the code and message of the store's error document
are kept, because the rest may contain an access key id.
"""

import re

from edgewater.errors import StopError, redact_url
from lake.stores.object_store_url import StoreAddress

REASON_CHARACTERS_MAX = 400

_DOCUMENT = re.compile(r"(?:<\?xml[^>]*\?>\s*)?<Error\b.*?(?:</Error>|\Z)", re.DOTALL)
_CODE = re.compile(r"<Code>([^<]{1,80})</Code>")
_MESSAGE = re.compile(r"<Message>([^<]{1,200})")
_DEBUG = re.compile(r"\s*Debug source:.*", re.DOTALL)

_BAD_CREDENTIALS = (
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "ExpiredToken",
    "InvalidToken",
    "TokenRefreshRequired",
    "INVALID_ACCESS_KEY_ID",
    "SIGNATURE_DOES_NOT_MATCH",
    "AuthFailure",
    "UnrecognizedClient",
)
_DENIED = ("AccessDenied", "ACCESS_DENIED", "AllAccessDisabled", "AccountProblem", "403 Forbidden")
_WRONG_REGION = ("PermanentRedirect", "AuthorizationHeaderMalformed", "IllegalLocationConstraint", "configured region")
_CLOCK_SKEW = ("RequestTimeTooSkewed",)
_MISSING_BUCKET = ("NoSuchBucket", "NO_SUCH_BUCKET", "InvalidBucketName")
_METADATA_ADDRESSES = ("169.254.169.254", "169.254.170.2", "fd00:ec2::254")
"""The addresses at which the libraries request the machine's role when they have no credentials."""
_REQUEST = re.compile(r"Error performing (list|GET|HEAD|PUT|POST|DELETE)\b")
_PERMISSIONS = {
    "list": "s3:ListBucket",
    "PUT": "s3:PutObject",
    "POST": "s3:PutObject",
    "DELETE": "s3:DeleteObject",
    # Without the permission to list, Amazon also denies reading an object that does not exist.
    "GET": "s3:GetObject and s3:ListBucket",
    "HEAD": "s3:GetObject and s3:ListBucket",
}
_ALL_PERMISSIONS = "s3:GetObject, s3:PutObject, s3:DeleteObject, s3:AbortMultipartUpload and s3:ListBucket"
_UNREACHABLE = {
    "ConnectionRefused": "the connection is refused; check AWS_ENDPOINT_URL, and that the store is running",
    "dns error": "its host name is unknown; check AWS_ENDPOINT_URL and AWS_REGION",
    "InvalidContentType": "it does not speak TLS; check the port in AWS_ENDPOINT_URL, or use http://",
    "InvalidCertificate": "its certificate is not trusted; check AWS_ENDPOINT_URL, or name its CA in SSL_CERT_FILE",
    "kind: Connect": "no connection could be made; check AWS_ENDPOINT_URL, the network and its firewalls",
}
"""Advice by a part of obstore's debug output, which alone says why a connection failed."""


def summarize_store_error(error: object) -> str:
    """Return an error as one line, without debug output and with only the code and message of the store's XML."""

    def shorten(match: re.Match[str]) -> str:
        code = _CODE.search(match[0])
        message = _MESSAGE.search(match[0])
        return ": ".join(part[1] for part in (code, message) if part) or "an error without a code"

    text = " ".join(_DOCUMENT.sub(shorten, _DEBUG.sub("", str(error))).split())
    text = redact_url(text) if "://" in text else text
    return text if len(text) <= REASON_CHARACTERS_MAX else f"{text[: REASON_CHARACTERS_MAX - 3]}..."


def to_permanent_error(address: StoreAddress, error: object) -> StopError | None:
    """Return a StopError that tells the user how to fix `error`, or None if the operation can be retried."""
    text = _DEBUG.sub("", str(error))

    def mentions(*words: str) -> bool:
        return any(word in text for word in words)

    if mentions(*_METADATA_ADDRESSES):
        advice = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give this machine a role"
    elif mentions(*_MISSING_BUCKET):
        advice = f"there is no bucket {address.bucket} there; create it, or correct the URL or AWS_ENDPOINT_URL"
    elif mentions(*_BAD_CREDENTIALS):
        advice = "the keys are wrong or too old; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN"
    elif mentions(*_CLOCK_SKEW):
        advice = "this machine's clock is wrong; set it"
    elif mentions(*_WRONG_REGION):
        advice = f"the bucket is not in {address.region}; set AWS_REGION to its region"
    elif mentions("NotImplemented", "501 Not Implemented"):
        advice = "it does not have what a lake needs (conditional puts); check AWS_ENDPOINT_URL, or use another store"
    elif mentions(*_DENIED):
        permissions = _PERMISSIONS[request[1]] if (request := _REQUEST.search(text)) else _ALL_PERMISSIONS
        advice = f"the keys may not do this; allow {permissions} for the keys in AWS_ACCESS_KEY_ID, or for the role"
    else:
        return None
    # The store's own code and message say more than the library's account of the request.
    reason = summarize_store_error(document[0] if (document := _DOCUMENT.search(text)) else error)
    return StopError(f"{address} at {address.server} cannot be used: {advice} ({reason})")


def explain_unreachable(address: StoreAddress, error: object) -> str | None:
    """Return a message if `error` is a failure to connect, or None. It is the same each time, so it is logged once."""
    advice = next((advice for sign, advice in _UNREACHABLE.items() if sign in str(error)), None)
    return advice and f"{address} at {address.server} cannot be reached: {advice}"
