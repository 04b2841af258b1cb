"""Decode Kafka requests and encode responses. This is the only module that imports kafka-python's `kafka.protocol`.

The schemas are Apache Kafka's own message definitions, as shipped with the client library. A handler builds a response
without a version, and it is encoded in the version of the request, so one handler serves all versions.

A frame is an int32 length followed by that many bytes (https://kafka.apache.org/protocol). A request starts with the
API key (int16), version (int16), correlation id (int32) and client id (int16 length, or -1). In flexible versions,
tagged fields follow.

`SUPPORTED` lists the versions. Most APIs are supported up to their last version before the flexible encoding. Only
Metadata, ApiVersions and DescribeCluster are supported in flexible versions too. Produce and Fetch therefore always
identify topics by name; Kafka switches to topic ids in their version 13. The new consumer group protocol (KIP-848) and
transactions are not offered.

Limits: `request_validation.py` checks each request before the library decodes it. The caller limits the frame size.
"""

import functools
import struct
from dataclasses import dataclass
from typing import Any, NamedTuple

from kafka.protocol.admin import (
    AlterConfigsRequest,
    AlterConfigsResponse,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreateTopicsRequest,
    CreateTopicsResponse,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DescribeClusterRequest,
    DescribeClusterResponse,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
    ListGroupsRequest,
    ListGroupsResponse,
)
from kafka.protocol.consumer import (
    FetchRequest,
    FetchResponse,
    HeartbeatRequest,
    HeartbeatResponse,
    JoinGroupRequest,
    JoinGroupResponse,
    LeaveGroupRequest,
    LeaveGroupResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetFetchRequest,
    OffsetFetchResponse,
    SyncGroupRequest,
    SyncGroupResponse,
)
from kafka.protocol.metadata import (
    ApiVersionsRequest,
    ApiVersionsResponse,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
    MetadataRequest,
    MetadataResponse,
)
from kafka.protocol.producer import (
    InitProducerIdRequest,
    InitProducerIdResponse,
    ProduceRequest,
    ProduceResponse,
)

from edgewater.errors import DecodeError

from .request_validation import (
    ArrayField,
    RequestLayout,
    StringField,
    TaggedFields,
    merge_fixed_fields,
    validate_layout,
)

__all__ = [
    "API_VERSIONS_KEY",
    "PRODUCE_KEY",
    "SUPPORTED",
    "AlterConfigsResponse",
    "ApiVersionsResponse",
    "CreatePartitionsResponse",
    "CreateTopicsResponse",
    "DeleteGroupsResponse",
    "DeleteRecordsResponse",
    "DeleteTopicsResponse",
    "DescribeClusterResponse",
    "DescribeConfigsResponse",
    "DescribeGroupsResponse",
    "FetchResponse",
    "FindCoordinatorResponse",
    "HeartbeatResponse",
    "IncrementalAlterConfigsResponse",
    "InitProducerIdResponse",
    "JoinGroupResponse",
    "KafkaRequest",
    "LeaveGroupResponse",
    "ListGroupsResponse",
    "ListOffsetsResponse",
    "MetadataResponse",
    "OffsetCommitResponse",
    "OffsetDeleteResponse",
    "OffsetFetchResponse",
    "ProduceResponse",
    "SyncGroupResponse",
    "UnsupportedRequestError",
    "decode_request",
    "encode_response",
    "list_advertised_versions",
]

PRODUCE_KEY = 0
API_VERSIONS_KEY = 18


class SupportedApi(NamedTuple):
    """A kind of request, and the versions of it that the server accepts."""

    request_class: Any
    min_version: int
    max_version: int


SUPPORTED: dict[int, SupportedApi] = {
    request.API_KEY: SupportedApi(request, min_version, max_version)
    for request, min_version, max_version in (
        (ProduceRequest, 3, 8),
        (FetchRequest, 4, 11),
        (ListOffsetsRequest, 1, 5),
        (MetadataRequest, 0, 12),
        (OffsetCommitRequest, 2, 7),
        (OffsetFetchRequest, 1, 5),
        (FindCoordinatorRequest, 0, 2),
        (JoinGroupRequest, 0, 5),
        (HeartbeatRequest, 0, 3),
        (LeaveGroupRequest, 0, 3),
        (SyncGroupRequest, 0, 3),
        (DescribeGroupsRequest, 0, 4),
        (ListGroupsRequest, 0, 2),
        (ApiVersionsRequest, 0, 3),
        (CreateTopicsRequest, 2, 4),
        (DeleteTopicsRequest, 1, 3),
        (DeleteRecordsRequest, 0, 1),
        (InitProducerIdRequest, 0, 1),
        (DescribeConfigsRequest, 1, 3),
        (AlterConfigsRequest, 0, 1),
        (CreatePartitionsRequest, 0, 1),
        (DeleteGroupsRequest, 0, 1),
        (IncrementalAlterConfigsRequest, 0, 0),
        (OffsetDeleteRequest, 0, 0),
        (DescribeClusterRequest, 0, 1),
    )
}
"""The supported APIs by their keys."""

_HEAD = struct.Struct(">hhih")
_CLIENT_ID_BYTES_MAX = 1024
_FIXED_BYTES = {"bool": 1, "int8": 1, "int16": 2, "uint16": 2, "int32": 4, "int64": 8, "float64": 8, "uuid": 16}
_WIDE = {"string": False, "bytes": True, "records": True}


class UnsupportedRequestError(DecodeError):
    """The server does not support this API key, or not in this version."""

    def __init__(self, key: int, version: int, correlation_id: int) -> None:
        super().__init__(f"request {key} in version {version} is not supported")
        self.key = key
        self.version = version
        self.correlation_id = correlation_id


@dataclass(frozen=True, slots=True)
class KafkaRequest:
    """A decoded request. `body` has the message's fields as snake_case attributes."""

    key: int
    version: int
    correlation_id: int
    client_id: str
    client_host: str
    body: Any


def list_advertised_versions() -> list[tuple[int, int, int]]:
    """Return (API key, minimum version, maximum version) for the ApiVersions response.

    Produce is advertised from version 0, because librdkafka otherwise treats the broker as unusable (KAFKA-18659).
    """
    versions = []
    for key, api in sorted(SUPPORTED.items()):
        min_version = 0 if key == PRODUCE_KEY else api.min_version
        versions.append((key, min_version, api.max_version))
    return versions


@functools.cache
def _get_request_layout(key: int, version: int) -> RequestLayout:
    """Return the layout of the bytes that follow the client id in this kind of request."""
    request_class = SUPPORTED[key].request_class
    flexible = request_class.flexible_version_q(version)
    body = _build_layout(request_class.fields.values(), version, flexible=flexible)
    return (TaggedFields(), *body) if flexible else body


def _build_layout(fields: Any, version: int, *, flexible: bool) -> RequestLayout:
    steps: list[int | StringField | ArrayField | TaggedFields] = []
    for field in fields:
        if not field.for_version_q(version) or field.tagged_field_q(version):
            continue

        nullable = field.nullable_for_version_q(version)
        if field.is_struct_array():
            item_layout = _build_layout(field.fields.values(), version, flexible=flexible)
            steps.append(ArrayField(flexible, nullable, item_layout))
        elif field.is_array():
            item = _build_scalar_field(field.array_of.type_str, flexible, nullable=False)
            steps.append(ArrayField(flexible, nullable, (item,)))
        else:
            steps.append(_build_scalar_field(field.type_str, flexible, nullable))

    if flexible:
        steps.append(TaggedFields())
    return merge_fixed_fields(steps)


def _build_scalar_field(kind: str, flexible: bool, nullable: bool) -> int | StringField:
    return _FIXED_BYTES.get(kind) or StringField(_WIDE[kind], flexible, nullable)


def decode_request(frame: memoryview, client_host: str = "") -> KafkaRequest:
    """Decode `frame`, which excludes the length prefix. The result keeps no reference to `frame`.

    Raise DecodeError if the request is malformed, and UnsupportedRequestError if it is not in SUPPORTED.
    """
    if len(frame) < _HEAD.size:
        raise DecodeError(f"request of {len(frame)} bytes is shorter than its header")
    key, version, correlation_id, client_bytes = _HEAD.unpack_from(frame)
    api = SUPPORTED.get(key)
    if api is None or not api.min_version <= version <= api.max_version:
        raise UnsupportedRequestError(key, version, correlation_id)

    position = _HEAD.size + max(0, client_bytes)
    # The client id's declared length must neither exceed the limit nor reach past the end of the frame.
    if client_bytes > _CLIENT_ID_BYTES_MAX or position > len(frame):
        raise DecodeError(f"client id of {client_bytes} bytes; at most {_CLIENT_ID_BYTES_MAX}, within the request")

    try:
        client_id = str(frame[_HEAD.size : position], "utf-8")
        position = validate_layout(_get_request_layout(key, version), frame, position)
        body = api.request_class.decode(frame[position:], version=version)
    except DecodeError as error:
        raise DecodeError(f"request {key} v{version}: {error}") from None
    except (struct.error, ValueError, IndexError, TypeError, OverflowError) as error:
        raise DecodeError(f"request {key} v{version} cannot be decoded: {error}") from None
    return KafkaRequest(key, version, correlation_id, client_id, client_host, body)


def encode_response(request: KafkaRequest, response: Any, version: int | None = None) -> bytearray:
    """Encode the response to `request` as a frame, including the length prefix."""
    response.API_VERSION = request.version if version is None else version
    response.with_header(request.correlation_id)
    frame: bytearray = response.encode(header=True, framed=True)
    return frame
