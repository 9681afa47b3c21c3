"""Add each line of the input to a user's cart, and print the cart.

echo apples | python grpc_cart.py 127.0.0.1:7500,127.0.0.1:7501,127.0.0.1:7502 erin

For a secured cluster, set DYNAMO_TLS_CA, and DYNAMO_TLS_CERT or DYNAMO_ACCESS_KEY.
"""

import json
import os
import sys
from pathlib import Path
from uuid import uuid4

import grpc

from dynamo_protos.kv_pb2 import GetRequest, PutRequest
from dynamo_protos.kv_pb2_grpc import KVStub

SERVICE_CONFIG = Path(__file__).with_name("service_config.json").read_text()


def load_credentials() -> grpc.ChannelCredentials | None:
    ca, cert, key = (os.getenv(f"DYNAMO_TLS_{name}") for name in ("CA", "CERT", "KEY"))
    access_key = os.getenv("DYNAMO_ACCESS_KEY")
    if not ca:
        if cert or access_key:
            raise ValueError("credentials need TLS; set DYNAMO_TLS_CA")
        return None
    files = [ca, key or Path(cert).with_suffix(".key"), cert] if cert else [ca]
    tls = grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in files))
    if not access_key:
        return tls
    return grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(access_key))


def connect(nodes: str) -> grpc.Channel:
    options = [
        ("grpc.service_config", SERVICE_CONFIG),
        ("grpc.keepalive_time_ms", 1000),
        ("grpc.keepalive_timeout_ms", 2000),
        ("grpc.http2.ping_timeout_ms", 2000),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.max_receive_message_length", 24 << 20),
        ("grpc.per_rpc_retry_buffer_size", 25 << 20),
        ("grpc.default_authority", "nodes.dynamo.internal"),
    ]
    if credentials := load_credentials():
        return grpc.secure_channel(f"ipv4:{nodes}", credentials, options)
    return grpc.insecure_channel(f"ipv4:{nodes}", options)


def add_to_cart(kv: KVStub, user: str, product: str) -> list[str]:
    read = kv.Get(GetRequest(table="cart", key=user.encode()), timeout=15)
    cart = sorted({product}.union(*map(json.loads, read.values)))
    put = PutRequest(
        table="cart",
        key=user.encode(),
        value=json.dumps(cart).encode(),
        context=read.context,
        operation_id=str(uuid4()),
        ttl_ms=86_400_000,
    )
    kv.Put(put, timeout=15)
    return cart


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: python grpc_cart.py IP:GRPC_PORT,... USER")
    with connect(sys.argv[1]) as channel:
        for line in sys.stdin:
            print(*add_to_cart(KVStub(channel), sys.argv[2], line.rstrip("\n")), flush=True)
