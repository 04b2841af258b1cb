"""Write Avro and Protobuf with Confluent's own serializers."""

import json

from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2

_MONEY_FILE = """
name: "shop/money.proto" package: "shop" syntax: "proto3"
message_type { name: "Money" field { name: "cents" number: 1 type: TYPE_INT64 } }
"""
_ORDER_FILE = """
name: "shop/order.proto" package: "shop" syntax: "proto3"
dependency: ["shop/money.proto", "google/protobuf/timestamp.proto"]
enum_type { name: "State" value { name: "NEW" number: 0 } value { name: "PAID" number: 1 } }
message_type {
  name: "Sale"
  field { name: "order_id" number: 1 type: TYPE_STRING }
  field { name: "amount" number: 2 type: TYPE_DOUBLE }
  field { name: "quantity" number: 3 type: TYPE_INT64 }
  field { name: "placed_at" number: 4 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
}
message_type {
  name: "Order"
  field { name: "order_id" number: 1 type: TYPE_INT64 }
  field { name: "weight" number: 2 type: TYPE_FLOAT }
  field { name: "state" number: 3 type: TYPE_ENUM type_name: ".shop.State" }
  field { name: "price" number: 4 type: TYPE_MESSAGE type_name: ".shop.Money" }
  field { name: "placed_at" number: 5 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
  field { name: "lines" number: 6 label: LABEL_REPEATED type: TYPE_MESSAGE type_name: ".shop.Order.Line" }
  nested_type { name: "Line" field { name: "count" number: 1 type: TYPE_INT32 } }
}
"""
SHOP_FILES = descriptor_pb2.FileDescriptorSet(
    file=[
        descriptor_pb2.FileDescriptorProto.FromString(timestamp_pb2.DESCRIPTOR.serialized_pb),
        *(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()) for text in (_MONEY_FILE, _ORDER_FILE)),
    ]
)
_POOL = descriptor_pool.DescriptorPool()
for _file in SHOP_FILES.file:
    _POOL.Add(_file)


def get_message_class(name):
    return message_factory.GetMessageClass(_POOL.FindMessageTypeByName(name))


def record_schema(name, /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


def create_avro_writer(url, schema, topic="shop", *, part=MessageField.VALUE, references=()):
    """Return a function from a value to its bytes, which registers the schema."""
    registered = Schema(json.dumps(schema), "AVRO", list(references))
    serializer = AvroSerializer(
        SchemaRegistryClient({"url": url}), registered, conf={"subject.name.strategy.type": "TOPIC"}
    )
    return lambda value: serializer(value, SerializationContext(topic, part))


def create_protobuf_writer(url, name, topic="shop"):
    """Return a function from the fields of a message in SHOP_FILES to its bytes."""
    message_class = get_message_class(name)
    serializer = ProtobufSerializer(
        message_class, SchemaRegistryClient({"url": url}), {"subject.name.strategy.type": "TOPIC"}
    )
    return lambda fields: serializer(message_class(**fields), SerializationContext(topic, MessageField.VALUE))
