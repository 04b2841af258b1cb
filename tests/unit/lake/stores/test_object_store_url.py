"""Tests of parsing an object store's URL and environment variables."""

import pytest

from edgewater.errors import StopError
from lake.stores.object_store_url import PREFIX_BYTES_MAX, StoreAddress, is_url

KEYS = {
    "AWS_ACCESS_KEY_ID": "AKIAEXAMPLE",
    "AWS_SECRET_ACCESS_KEY": "only-the-tests-know",
    "AWS_SESSION_TOKEN": "tok3n",
}


def test_address_reads_aws_variables_in_order_of_precedence() -> None:
    address = StoreAddress.parse(
        "s3://my-bucket/site=a/lake/",
        {
            **KEYS,
            "AWS_ENDPOINT_URL": "https://general:1",
            "AWS_ENDPOINT_URL_S3": "http://127.0.0.1:9000/",
            "AWS_REGION": "eu-central-1",
            "AWS_DEFAULT_REGION": "us-west-2",
        },
    )
    assert (str(address), address.bucket, address.prefix) == ("s3://my-bucket/site=a/lake", "my-bucket", "site=a/lake")
    assert address.allows_http
    assert address.options() == {
        "aws_endpoint": "http://127.0.0.1:9000",
        "aws_region": "eu-central-1",
        "aws_access_key_id": "AKIAEXAMPLE",
        "aws_secret_access_key": "only-the-tests-know",
        "aws_session_token": "tok3n",
    }


def test_address_without_variables_defaults_to_amazon_and_no_keys() -> None:
    address = StoreAddress.parse("s3://bucket/lake", {"AWS_SESSION_TOKEN": "left over", "AWS_ACCESS_KEY_ID": ""})
    assert address.options() == {"aws_region": "us-east-1"}
    assert address.server == "Amazon S3 in us-east-1"
    assert not address.allows_http


def test_address_hides_credentials_in_repr_and_str() -> None:
    address = StoreAddress.parse("s3://bucket/lake", KEYS)
    for shown in (repr(address), str(address), address.server, f"{[address]}"):
        assert not any(value in shown for value in KEYS.values())


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("gs://bucket/lake", "is not a valid lake location; give a directory, or s3://bucket/prefix"),
        ("s3://", "has no valid bucket name"),
        ("s3://Bucket/lake", "has no valid bucket name"),
        ("s3://bu/lake", "has no valid bucket name"),
        ("s3://AKIAEXAMPLE:secret-word@bucket/lake", "keys and the endpoint are not part of it"),
        ("s3://127.0.0.1:9000/bucket/lake", "keys and the endpoint are not part of it"),
        ("s3://bucket", "needs a prefix for the lake, as in s3://bucket/lake"),
        ("s3://bucket//lake", "needs a prefix"),
        ("s3://bucket/a/../lake", "needs a prefix"),
        ("s3://bucket/.", "needs a prefix"),
        ("s3://bucket/lake?region=x", "needs a prefix"),
        ("s3://bucket/a b", "needs a prefix"),
        ("s3://bucket/" + "a" * (PREFIX_BYTES_MAX + 1), f"at most {PREFIX_BYTES_MAX} bytes"),
    ],
)
def test_invalid_url_is_rejected_without_revealing_secrets(url: str, message: str) -> None:
    assert is_url(url)
    with pytest.raises(StopError, match=message) as caught:
        StoreAddress.parse(url, {})
    assert "secret-word" not in str(caught.value)


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"AWS_ACCESS_KEY_ID": "AKIA"}, "AWS_ACCESS_KEY_ID is set and AWS_SECRET_ACCESS_KEY is not"),
        ({"AWS_SECRET_ACCESS_KEY": "only-me"}, "AWS_SECRET_ACCESS_KEY is set and AWS_ACCESS_KEY_ID is not"),
        ({"AWS_ENDPOINT_URL": "127.0.0.1:9000"}, "give it as https://host:port"),
        ({"AWS_ENDPOINT_URL": "http://user:only-me@host"}, "without keys and path"),
        ({"AWS_ENDPOINT_URL": "https://host/bucket"}, "without keys and path"),
        ({"AWS_ENDPOINT_URL": "https://host:port"}, "give it as https://host:port"),
        ({"AWS_ENDPOINT_URL": "ftp://host"}, "give it as https://host:port"),
    ],
)
def test_incomplete_keys_or_invalid_endpoint_are_rejected(variables: dict[str, str], message: str) -> None:
    with pytest.raises(StopError, match=message) as caught:
        StoreAddress.parse("s3://bucket/lake", variables)
    assert "only-me" not in str(caught.value)
