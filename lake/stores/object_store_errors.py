"""What an S3-compatible store's errors mean: whom they ask to act, in words without the store's XML.

Errors come as text through three libraries (obstore, deltalake, pyarrow); what they have in common are the codes of
https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html.

**Delivery**: an error that nobody here knows is one to try again. **Bounds**: `REASON_CHARACTERS_MAX` of a reason; the
store's document, which may hold the id of a key, is left out but for its code and message.
"""

from __future__ import annotations

import re

from edgewater.errors import StopError, redacted
from lake.stores.object_store_url import StoreAddress

__all__ = ["REASON_CHARACTERS_MAX", "reason", "stop"]

REASON_CHARACTERS_MAX = 400

_DOCUMENT = re.compile(r"(?:<\?xml[^>]*\?>\s*)?<Error\b.*?(?:</Error>|\Z)", re.DOTALL)
_CODE = re.compile(r"<Code>([^<]{1,80})</Code>")
_MESSAGE = re.compile(r"<Message>([^<]{1,200})")
_DEBUG = re.compile(r"\s*Debug source:.*", re.DOTALL)

_KEYS = (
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
_REGION = ("PermanentRedirect", "AuthorizationHeaderMalformed", "IllegalLocationConstraint", "configured region")
_CLOCK = ("RequestTimeTooSkewed",)
_BUCKET = ("NoSuchBucket", "NO_SUCH_BUCKET", "InvalidBucketName")
_NO_KEYS = ("169.254.169.254", "169.254.170.2", "fd00:ec2::254")
"""Where the libraries ask a machine for its role, when nobody has given them keys."""


def reason(error: object) -> str:
    """The text of an error in one line: of the store's own document only code and message, nothing for debugging."""

    def short(match: re.Match[str]) -> str:
        code, message = _CODE.search(match[0]), _MESSAGE.search(match[0])
        return ": ".join(found[1] for found in (code, message) if found) or "an error without a code"

    text = " ".join(_DOCUMENT.sub(short, _DEBUG.sub("", str(error))).split())
    text = redacted(text) if "://" in text else text
    return text if len(text) <= REASON_CHARACTERS_MAX else f"{text[: REASON_CHARACTERS_MAX - 3]}..."


def stop(address: StoreAddress, error: object) -> StopError | None:
    """What a person has to do about `error`; None when the same may be tried again."""
    text = _DEBUG.sub("", str(error))

    def tells(*words: str) -> bool:
        return any(word in text for word in words)

    if tells(*_NO_KEYS):
        wanted = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give this machine a role"
    elif tells(*_BUCKET):
        wanted = f"there is no bucket {address.bucket} there; create it, or correct the URL or AWS_ENDPOINT_URL"
    elif tells(*_KEYS):
        wanted = "the keys are wrong or too old; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN"
    elif tells(*_CLOCK):
        wanted = "this machine's clock is wrong; set it"
    elif tells(*_REGION):
        wanted = f"the bucket is not in {address.region}; set AWS_REGION to its region"
    elif tells("NotImplemented", "501 Not Implemented"):
        wanted = "it does not have what a lake needs (conditional puts); use another store"
    elif tells(*_DENIED):
        wanted = (
            "the keys may not do this; allow s3:GetObject, s3:PutObject, s3:DeleteObject, s3:AbortMultipartUpload and "
            "s3:ListBucket"
        )
    else:
        return None
    return StopError(f"{address} at {address.server} cannot be used: {wanted} ({reason(error)})")
