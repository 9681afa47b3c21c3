"""Look up RPCs by name in the protobuf descriptors.

`cart.AddItem` is the method AddItem in cart.proto. A file's stem is also its service's peer name.
"""

import pkgutil
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Any, NamedTuple

from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from dynamo_protos import shop


class Rpc(NamedTuple):
    peer: str
    stub: Any
    """The generated stub class."""
    method: str
    request: type[Message]
    response: type[Message]


@cache
def find_rpc(name: str) -> Rpc:
    """Return the RPC named `FILE.Method`. Raises LookupError."""
    stem, _, method_name = name.partition(".")
    for service in _load_services(stem):
        if method := service.methods_by_name.get(method_name):
            stub = getattr(import_module(f"{shop.__name__}.{stem}_pb2_grpc"), f"{service.name}Stub")
            request, response = map(GetMessageClass, (method.input_type, method.output_type))
            return Rpc(stem, stub, method_name, request, response)
    raise LookupError(f"{stem}.proto has no RPC {method_name!r}")


def find_peers_with(method: str) -> Iterator[str]:
    """Yield the names of the services that declare `method`."""
    for module in pkgutil.iter_modules(shop.__path__):
        stem = module.name.removesuffix("_pb2")
        if stem != module.name and any(
            method in service.methods_by_name for service in _load_services(stem)
        ):
            yield stem


def _load_services(stem: str) -> list[Any]:
    return list(import_module(f"{shop.__name__}.{stem}_pb2").DESCRIPTOR.services_by_name.values())
