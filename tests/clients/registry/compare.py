"""Reads Avro messages with Confluent's deserializer, and compares them with their JSON twins: URL FILE.

Each line of FILE is [TOPIC, "key" or "value", AVRO_IN_HEX, CONNECT_JSON].
"""

import base64
import json
import struct
import sys
from decimal import Decimal
from typing import Any

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import SerializationContext


def expected(schema: dict[str, Any], value: Any) -> Any:
    """Returns what a Kafka Connect value means in Python."""
    if value is None:
        return None
    match schema["type"]:
        case "struct":
            return {field["field"]: expected(field, value.get(field["field"])) for field in schema["fields"]}
        case "array":
            return [expected(schema["items"], item) for item in value]
        case "float":
            return struct.unpack("f", struct.pack("f", value))[0]
        case "bytes" if schema.get("name") == "org.apache.kafka.connect.data.Decimal":
            unscaled = int.from_bytes(base64.b64decode(value), "big", signed=True)
            return Decimal(f"{unscaled}e-{schema['parameters']['scale']}")
        case "bytes":
            return base64.b64decode(value)
    return value


deserialize = AvroDeserializer(SchemaRegistryClient({"url": sys.argv[1]}))
with open(sys.argv[2], encoding="utf-8") as lines:
    for line in lines:
        topic, part, avro, text = json.loads(line)
        twin = json.loads(text)
        wanted = expected(twin["schema"], twin["payload"])
        found = deserialize(bytes.fromhex(avro), SerializationContext(topic, part))
        if found != wanted:
            sys.exit(f"{topic} {part}:\n{found!r}\n{wanted!r}")
