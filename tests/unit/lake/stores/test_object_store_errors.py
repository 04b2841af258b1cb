"""Tests of classifying and summarizing an object store's errors."""

import pytest

from lake.stores.object_store_errors import (
    REASON_CHARACTERS_MAX,
    explain_unreachable,
    summarize_store_error,
    to_permanent_error,
)
from lake.stores.object_store_url import StoreAddress

ADDRESS = StoreAddress.parse("s3://bucket/lake", {"AWS_ENDPOINT_URL": "http://127.0.0.1:9000"})
WRONG_KEY = """Generic S3 error: Error performing GET http://127.0.0.1:9000/bucket/a in 8ms - Server returned non-2xx \
status code: 403 Forbidden: <?xml version="1.0" encoding="UTF-8"?>
<Error><Code>SignatureDoesNotMatch</Code><Message>The signature does not match.</Message>
<AWSAccessKeyId>AKIAEXAMPLE</AWSAccessKeyId><StringToSign>AWS4-HMAC-SHA256</StringToSign></Error>

Debug source:
Generic { body: "<AWSAccessKeyId>AKIAEXAMPLE</AWSAccessKeyId>" }"""


def test_summary_has_code_and_message_but_no_key_id_or_debug_output() -> None:
    assert summarize_store_error(WRONG_KEY) == (
        "Generic S3 error: Error performing GET http://127.0.0.1:9000/bucket/a in 8ms - Server returned non-2xx status "
        "code: 403 Forbidden: SignatureDoesNotMatch: The signature does not match."
    )


def test_summary_of_a_long_or_malformed_error_is_short() -> None:
    assert len(summarize_store_error("x" * 10_000)) == REASON_CHARACTERS_MAX
    assert summarize_store_error("503: <Error><Code>SlowDown</Code><Mess") == "503: SlowDown"
    assert summarize_store_error("<Error/>") == "an error without a code"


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
def test_permanent_error_names_the_store_and_the_fix(text: str, wanted: str) -> None:
    error = to_permanent_error(ADDRESS, text)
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
def test_temporary_error_is_not_classified_as_permanent(text: str) -> None:
    assert to_permanent_error(ADDRESS, text) is None


def test_failure_to_connect_has_the_same_message_each_time() -> None:
    texts = [f"Error performing GET in {ms}ms\nDebug source: kind: Connect, kind: ConnectionRefused" for ms in (1, 2)]
    (message,) = {explain_unreachable(ADDRESS, text) for text in texts}
    assert message == (
        "s3://bucket/lake at http://127.0.0.1:9000 cannot be reached: the connection is refused; check "
        "AWS_ENDPOINT_URL, and that the store is running"
    )
    assert explain_unreachable(ADDRESS, "503 Slow Down") is None
