"""Fuzz one target with atheris: `python tests/fuzz/run_fuzzer.py TARGET CORPUS [libFuzzer flags]`.

An input that fails is saved in `findings`, where `test_fuzz_findings.py` replays it. msgpack's C
code gives no coverage feedback, so most mutations change one decoded value and encode it again.
"""

import logging
import sys
from pathlib import Path
from random import Random
from typing import Any

import atheris
import msgpack
import structlog
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import set_tracer_provider

HERE = Path(__file__).parent
sys.path.append(str(HERE.parent / "support"))

UNGUIDED = ["dynamo.config", "dynamo.limits", "dynamo.merkle", "dynamo.ring", "dynamo.storage"]
"""Modules that dominate a node's start but parse no input."""

with atheris.instrument_imports(["dynamo", "dynamo_node"], UNGUIDED, enable_loader_override=False):
    from fuzz_targets import CLIENT_HELLO, NODE_HELLO, TARGETS
    from samples.message_samples import SAMPLES

    from dynamo.messages.registry import SPECS
    from dynamo.wire.frames import FRAME_FORMAT, HEADER_BYTES
    from dynamo.wire.handshake import MAGIC
    from dynamo.wire.tracing.propagation import TRACED, TRACED_KINDS

PARENT = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "tracestate": "a=b"}
EXTREMES: list[Any] = [
    None,
    True,
    False,
    0.5,
    float("nan"),
    float("inf"),
    [],
    {},
    [[]],
    {"": 0},
    {0: 0},
    0,
    1,
    2,
    7,
    8,
    -1,
    255,
    65_535,
    65_536,
    2**32,
    2**63 - 1,
    2**63,
    2**64 - 1,
    -(2**63),
    "",
    "n1",
    "n2",
    "n3",
    "\0",
    "\U0001f600" * 256,
    "x" * 257,
    b"",
    b"\xff" * 8,
    bytes(20),
    msgpack.Timestamp(0),
    msgpack.ExtType(1, b""),
    ["h", 1],
    [["n3", ["h", 1]]],
    [0] * 300,
]


def encode(hello: Any, frames: list[Any]) -> bytes:
    """Return a stream with correct length prefixes. `hello` None leaves the handshake out."""
    stream = b""
    if hello is not None:
        body = msgpack.packb(hello)
        stream += MAGIC + min(len(body), 0xFFFF).to_bytes(2) + body
    for body in map(msgpack.packb, frames):
        stream += (
            (len(body) + HEADER_BYTES - 4).to_bytes(4) + bytes([FRAME_FORMAT, *[0] * 8]) + body
        )
    return stream


def decode(stream: bytes) -> tuple[Any, list[Any]]:
    """Invert `encode`. Raises ValueError or TypeError."""
    hello, frames = None, []
    if stream.startswith(MAGIC):
        end = 6 + int.from_bytes(stream[4:6])
        hello, stream = msgpack.unpackb(stream[6:end], strict_map_key=False), stream[end:]
    while stream:
        end = 4 + int.from_bytes(stream[:4])
        frames.append(msgpack.unpackb(stream[HEADER_BYTES:end], strict_map_key=False))
        stream = stream[end:]
    return hello, frames


def mutate_value(value: Any, random: Random) -> Any:
    """Change one part of a decoded value, usually without changing its type."""
    if isinstance(value, list | dict) and value and random.random() < 0.9:
        at = random.choice(list(value) if isinstance(value, dict) else range(len(value)))
        choice = random.random()
        if choice < 0.05:
            del value[at]
        elif choice < 0.1 and isinstance(value, list):
            value.append(value[at])
        else:
            value[at] = mutate_value(value[at], random)
        return value
    if isinstance(value, bytes) and random.random() < 0.6:
        return atheris.Mutate(value, len(value) + 16)
    alike = [each for each in EXTREMES if type(each) is type(value)]
    return random.choice(alike if alike and random.random() < 0.7 else EXTREMES)


def mutate(data: bytes, size_max: int, seed: int) -> bytes:
    random = Random(seed)
    try:
        hello, frames = decode(data[1:])
        choice = random.random()
        if choice < 0.2:
            return atheris.Mutate(data, size_max)
        if hello is not None and (choice < 0.4 or not frames):
            hello = mutate_value(hello, random)
        elif choice < 0.5:
            frames.append([random.choice(SAMPLES)])
        else:
            frames = mutate_value(frames, random)
        return (data[:1] + encode(hello, frames))[:size_max]
    except ValueError, TypeError:
        return atheris.Mutate(data, size_max)


def build_seeds(target: str) -> list[bytes]:
    client = CLIENT_HELLO._replace(access_key="a:b", relayed_user="c")._asdict()
    members = (("n3", ("host", 1)),)
    node = NODE_HELLO._replace(address=("host", 2), members=members, boot_history=(1,))._asdict()
    if target == "handshake":
        return [encode(each, []) for each in (client, node, {"refused": "no"})] + [b"GET / "]
    controls = [(0, "goodbye"), (1,), (3, 10)]
    if target == "frames":
        return [encode(None, [[message]]) for message in (*SAMPLES, *controls)]
    requests = [message for message in SAMPLES if SPECS[message[0]].from_clients]
    requests += [(TRACED, PARENT, each) for each in SAMPLES if each[0] in TRACED_KINDS]
    return [
        *(encode(client, [[message]]) for message in (*requests, *controls)),
        *(encode(node, [[message]]) for message in (*SAMPLES, *controls)),
    ]


def main(target: str, corpus: Path, flags: list[str]) -> None:
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    logging.disable()
    set_tracer_provider(TracerProvider())  # It records spans, and exports none.
    (HERE / "findings").mkdir(exist_ok=True)
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(build_seeds(target)):
        (corpus / f"seed-{number}").write_bytes(b"\0" + seed)
        (corpus / f"odd-seed-{number}").write_bytes(b"\xff" + seed)
    limits = ["-max_len=16384", "-timeout=20", "-rss_limit_mb=1024", "-max_total_time=30"]
    findings = f"-artifact_prefix={HERE}/findings/{target}-"
    arguments = [sys.argv[0], *limits, findings, *flags, str(corpus)]
    atheris.Setup(arguments, TARGETS[target], custom_mutator=mutate)
    atheris.Fuzz()


if __name__ == "__main__":
    if len(sys.argv) < 3 or sys.argv[1] not in TARGETS:
        sys.exit(f"usage: run_fuzzer.py {'|'.join(TARGETS)} CORPUS [libFuzzer flags]")
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3:])
