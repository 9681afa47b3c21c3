"""Describe every RPC, message field and enum value."""

import pkgutil
from collections.abc import Iterator
from importlib import import_module
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from interface_facts import Snapshot

import dynamo_protos


def load_protos() -> Iterator[FileDescriptorProto]:
    for module in pkgutil.walk_packages(dynamo_protos.__path__, "dynamo_protos."):
        if module.name.endswith("_pb2"):
            descriptor = import_module(module.name).DESCRIPTOR
            yield FileDescriptorProto.FromString(descriptor.serialized_pb)


def describe_protos() -> Snapshot:
    """Names include the file, which determines the Python module and the Java outer class."""
    snapshot: Snapshot = {}
    for file in load_protos():
        scope = f"{file.name.removeprefix('dynamo_protos/')}:{file.package}"
        snapshot.update(_describe_types(scope, file.message_type, file.enum_type))
        for service in file.service:
            for method in service.method:
                snapshot[f"{scope}.{service.name}/{method.name}"] = [
                    f"takes {'stream ' * method.client_streaming}{method.input_type}",
                    f"returns {'stream ' * method.server_streaming}{method.output_type}",
                ]
    return snapshot


def _describe_types(scope: str, messages: Any, enums: Any) -> Iterator[tuple[str, list[str]]]:
    for enum in enums:
        yield f"{scope}.{enum.name}", [f"{value.name} = {value.number}" for value in enum.value]
    for message in messages:
        name = f"{scope}.{message.name}"
        yield name, [_describe_field(message, field) for field in message.field]
        yield from _describe_types(name, message.nested_type, message.enum_type)


def _describe_field(message: Any, field: Any) -> str:
    kind = field.type_name or field.Type.Name(field.type).removeprefix("TYPE_").lower()
    if field.label == field.LABEL_REPEATED:
        kind = f"repeated {kind}"
    if field.HasField("oneof_index"):
        kind = f"oneof {message.oneof_decl[field.oneof_index].name} {kind}"
    return f"{kind} {field.name} = {field.number}"
