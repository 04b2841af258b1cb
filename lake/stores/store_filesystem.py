"""The file system through which pyarrow reads the data files of an object store."""

import pyarrow.fs

from lake.stores.object_store_url import CONNECT_TIMEOUT_S, REQUEST_TIMEOUT_S, StoreAddress

_ATTEMPTS = 4
"""pyarrow waits up to 1, 2 and 4 s between them. See `retries.py` for why they are few."""


class StoreFileSystem(pyarrow.fs.S3FileSystem):  # type: ignore[misc] # pyarrow has no annotations.
    """An S3 file system that keeps its `address`, so that a query process can open the same store."""

    def __init__(self, address: StoreAddress) -> None:
        scheme, _, host = (address.endpoint or "").partition("://")
        super().__init__(
            access_key=address.access_key_id,
            secret_key=address.secret_access_key,
            session_token=address.session_token,
            region=address.region,
            scheme=scheme or "https",
            endpoint_override=host or None,
            connect_timeout=CONNECT_TIMEOUT_S,
            request_timeout=REQUEST_TIMEOUT_S,
            retry_strategy=pyarrow.fs.AwsStandardS3RetryStrategy(max_attempts=_ATTEMPTS),
        )
        self.address = address
