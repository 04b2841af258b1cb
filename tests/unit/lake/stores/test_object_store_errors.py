"""What a store's errors mean, and what of them is told."""

from __future__ import annotations

import pytest

from lake.stores.object_store_errors import REASON_CHARACTERS_MAX, reason, stop
from lake.stores.object_store_url import StoreAddress

ADDRESS = StoreAddress.of("s3://bucket/lake", {"AWS_ENDPOINT_URL": "http://127.0.0.1:9000"})
WRONG_KEY = """Generic S3 error: Error performing GET http://127.0.0.1:9000/bucket/a in 8ms - Server returned non-2xx \
status code: 403 Forbidden: <?xml version="1.0" encoding="UTF-8"?>
<Error><Code>SignatureDoesNotMatch</Code><Message>The signature does not match.</Message>
<AWSAccessKeyId>AKIAEXAMPLE</AWSAccessKeyId><StringToSign>AWS4-HMAC-SHA256</StringToSign></Error>

Debug source:
Generic { body: "<AWSAccessKeyId>AKIAEXAMPLE</AWSAccessKeyId>" }"""


def test_a_reason_is_one_line_of_code_and_message() -> None:
    """Neither the rest of the store's document, with the key's id, nor what is there for debugging."""
    assert reason(WRONG_KEY) == (
        "Generic S3 error: Error performing GET http://127.0.0.1:9000/bucket/a in 8ms - Server returned non-2xx status "
        "code: 403 Forbidden: SignatureDoesNotMatch: The signature does not match."
    )


def test_a_reason_has_an_end() -> None:
    """A page of HTML, a document that breaks off, and one without a code are cut."""
    assert len(reason("x" * 10_000)) == REASON_CHARACTERS_MAX
    assert reason("503: <Error><Code>SlowDown</Code><Mess") == "503: SlowDown"
    assert reason("<Error/>") == "an error without a code"


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        (WRONG_KEY, "check AWS_ACCESS_KEY_ID"),
        ("404 Not Found: <Error><Code>NoSuchBucket</Code></Error>", "there is no bucket bucket there"),
        ("AWS Error ACCESS_DENIED during HeadObject operation", "s3:ListBucket"),
        ("403 Forbidden: ", "s3:ListBucket"),
        ("Error performing PUT http://169.254.169.254/latest/api/token", "or give this machine a role"),
        ("normally indicates an incorrectly configured region", "is not in us-east-1; set AWS_REGION"),
        ("<Error><Code>RequestTimeTooSkewed</Code>", "clock is wrong"),
        ("501 Not Implemented", "use another store"),
    ],
)
def test_what_a_person_has_to_do(text: str, wanted: str) -> None:
    """Where and what, with the reason."""
    error = stop(ADDRESS, text)
    assert error is not None
    assert wanted in str(error)
    assert str(error).startswith("s3://bucket/lake at http://127.0.0.1:9000 cannot be used: ")


@pytest.mark.parametrize(
    "text",
    [
        "500 Internal Server Error: <Error><Code>InternalError</Code></Error>",
        "503 Slow Down: <Error><Code>SlowDown</Code></Error>",
        "error sending request: connection reset by peer",
        "404 Not Found: <Error><Code>NoSuchKey</Code></Error>",
        "operation timed out\n\nDebug source:\n403 Forbidden AccessDenied",
    ],
)
def test_what_passes_is_tried_again(text: str) -> None:
    """Nobody is called for what the next try may mend."""
    assert stop(ADDRESS, text) is None
