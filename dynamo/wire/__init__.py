"""The native transport: handshake, framing and connections.

The subpackages add TLS, a certificate authority, trace propagation and the gRPC server (`rpc`).
"""

from dynamo.messages.hello import Hello
from dynamo.wire.endpoints import LinkSet, reason_of
from dynamo.wire.frames import (
    KIND_APPLICATION_MIN,
    FrameDecoder,
    FrameEncoder,
    Message,
    pack_message,
)
from dynamo.wire.handshake import HelloDecoder, Refusal, agree, encode_hello
from dynamo.wire.limits import LinkLimits
from dynamo.wire.link import Callbacks, Link

__all__ = [
    "KIND_APPLICATION_MIN",
    "Callbacks",
    "FrameDecoder",
    "FrameEncoder",
    "Hello",
    "HelloDecoder",
    "Link",
    "LinkLimits",
    "LinkSet",
    "Message",
    "Refusal",
    "agree",
    "encode_hello",
    "pack_message",
    "reason_of",
]
