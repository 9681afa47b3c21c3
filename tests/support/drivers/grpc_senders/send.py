"""Send encoded requests on the Python example's channel, for `Sender` in grpc_examples.py."""

import sys
from pathlib import Path

import grpc
from grpc_cart import connect

with connect(sys.argv[1]) as channel:
    for line in sys.stdin:
        method, timeout_s, *files = line.split()
        send = channel.unary_unary(method).future
        calls = {file: send(Path(file).read_bytes(), int(timeout_s)) for file in files}
        for file, call in calls.items():
            is_ok = call.code() is grpc.StatusCode.OK
            Path(file).write_bytes(call.result() if is_ok else call.details().encode())
        print(*(call.code().value[0] for call in calls.values()), flush=True)
