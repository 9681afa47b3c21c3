"""The handshake: identity, cluster check and protocol version negotiation.

    dialer                                   acceptor
      | -- DYNM len {versions, role, ...} --> |  agree() or refuse
      | <-- DYNM len {versions, role, ...} -- |
      | <========= frames both ways ========> |

The acceptor replies after reading the dialer's Hello, so it can include what it remembers of that
peer, or sends a Refusal. The envelope (magic, length, msgpack map, unknown keys ignored) is the
same in all protocol versions.
"""

from typing import Annotated, Any, Final, NamedTuple, cast, get_args

import msgpack
import msgspec

from dynamo.errors import IncompatiblePeer, ProtocolViolation, WrongCluster, reraise_interrupt
from dynamo.messages.hello import HELLO_BYTES_MAX, Durability, Hello, Role
from dynamo.protocol import OLDEST_RELEASE, PROTOCOL_MIN
from dynamo.wire.wrong_protocol import describe_mismatch, encode_http_refusal

MAGIC: Final = b"DYNM"
TEXT_MAX: Final = 256
"""The longest name, incarnation or fingerprint."""
REASON_MAX: Final = 1024
RELAY_READY: Final = 150
"""The kind of the first message on a relayed connection: the target has accepted it."""

_PREFIX_BYTES: Final = len(MAGIC) + 2

_Text = Annotated[str, msgspec.Meta(max_length=TEXT_MAX)]
_Incarnation = Annotated[str, msgspec.Meta(max_length=16)]
_Address = tuple[_Text, Annotated[int, msgspec.Meta(gt=0, lt=1 << 16)]]


class Refusal(NamedTuple):
    """The acceptor's reply when it rejects a connection."""

    reason: str


def encode_hello(hello: Hello) -> bytes:
    return _envelope(hello._asdict())


def encode_refusal(reason: str) -> bytes:
    return _envelope({"refused": reason[:REASON_MAX]})


def agree(mine: Hello, theirs: Hello) -> int:
    """Return the highest common protocol version. Raises ProtocolViolation or a subclass."""
    version = min(mine.version_max, theirs.version_max)
    if version < max(mine.version_min, theirs.version_min):
        raise IncompatiblePeer(
            f"{theirs.role} {theirs.name!r} speaks protocol {_format_versions(theirs)}, "
            f"we speak {_format_versions(mine)}; {_name_upgrade_step(theirs)}"
        )
    if mine.cluster and theirs.cluster and mine.cluster != theirs.cluster:
        raise WrongCluster(
            f"{theirs.role} {theirs.name!r} belongs to cluster {theirs.cluster.hex()}, "
            f"not {mine.cluster.hex()}; check the addresses"
        )
    if mine.role == theirs.role == "client":
        raise ProtocolViolation(f"{mine.name!r} and {theirs.name!r} are both clients; dial a node")
    for dialer, acceptor in ((mine, theirs), (theirs, mine)):
        if dialer.expects not in ("", acceptor.name):
            raise ProtocolViolation(f"{acceptor.name} is at this address, not {dialer.expects}")
    return version


def _name_upgrade_step(theirs: Hello) -> str:
    if theirs.version_max >= PROTOCOL_MIN:
        return "upgrade the older side"
    if theirs.role == "client":
        return f"upgrade the client to release {OLDEST_RELEASE} or later"
    return (
        f"a rolling upgrade starts from release {OLDEST_RELEASE}, so stop all nodes, "
        "and start each on the new release"
    )


class HelloDecoder:
    """Incrementally decodes one Hello or Refusal."""

    __slots__ = ("_buffer", "port", "rest")

    def __init__(self) -> None:
        self._buffer = b""
        self.port = 0
        """The acceptor's port, if known, from which errors suggest the gRPC and metrics ports."""
        self.rest = b""
        """The bytes received after the Hello."""

    def feed(self, data: bytes) -> Hello | Refusal | None:
        """Return the message, or None while it is incomplete. Raises only ProtocolViolation."""
        self._buffer += data  # bounded by HELLO_BYTES_MAX plus one read, so never quadratic
        buffer = self._buffer
        if not buffer.startswith(MAGIC[: len(buffer)]):
            raise ProtocolViolation(describe_mismatch(buffer, self.port))
        if len(buffer) < _PREFIX_BYTES:
            return None
        length = int.from_bytes(buffer[len(MAGIC) : _PREFIX_BYTES], "big")
        if length > HELLO_BYTES_MAX:
            raise ProtocolViolation(f"a hello of {length} bytes is over {HELLO_BYTES_MAX}")
        if len(buffer) < _PREFIX_BYTES + length:
            return None
        self._buffer, self.rest = b"", buffer[_PREFIX_BYTES + length :]
        return _decode(buffer[_PREFIX_BYTES : _PREFIX_BYTES + length])

    def refusal(self, reason: str) -> bytes:
        """Encode a refusal in a protocol that the dialer understands."""
        return encode_http_refusal(self._buffer, reason) or encode_refusal(reason)


def _envelope(fields: dict[str, Any]) -> bytes:
    body: bytes = msgpack.packb(fields)
    assert len(body) <= HELLO_BYTES_MAX, f"a hello of {len(body)} bytes is too long"
    return MAGIC + len(body).to_bytes(2, "big") + body


def _decode(body: bytes) -> Hello | Refusal:
    try:
        fields = msgpack.unpackb(body)
    except Exception as error:  # msgpack has no root exception
        reraise_interrupt(error)
        raise ProtocolViolation(f"a hello is not msgpack: {type(error).__name__}") from error
    if type(fields) is not dict:
        raise ProtocolViolation("a hello is not a map")
    if "refused" in fields:
        return Refusal(_read_text(fields, "refused", REASON_MAX))
    hello = Hello(
        role=cast(Role, _read_choice(fields, "role", get_args(Role))),
        name=_read_text(fields, "name", TEXT_MAX),
        cluster=_read_fingerprint(fields),
        version_min=_read_number(fields, "version_min"),
        version_max=_read_number(fields, "version_max"),
        incarnation=_read_text(fields, "incarnation", TEXT_MAX),
        boot=_read_number(fields, "boot"),
        boot_history=_read_optional(fields, "boot_history", tuple[int, ...]),
        durability=cast(Durability, _read_choice(fields, "durability", get_args(Durability))),
        boot_remembered=(
            None
            if fields.get("boot_remembered") is None
            else _read_number(fields, "boot_remembered")
        ),
        epoch=_read_number(fields, "epoch") if "epoch" in fields else 0,
        votes=fields.get("votes") is True,
        learns=fields.get("learns") is True,
        is_founder=fields.get("is_founder") is True,
        expects=_read_optional(fields, "expects", _Text),
        address=_read_optional(fields, "address", _Address),
        members=_read_optional(fields, "members", tuple[tuple[_Text, _Address], ...]),
        relays=fields.get("relays") is True,
        relay_to=_read_optional(fields, "relay_to", _Text),
        is_administrative=fields.get("is_administrative") is True,
        founding_limits=_read_optional(fields, "founding_limits", tuple[int, ...]),
        limits=_read_optional(fields, "limits", tuple[int, ...]),
        authorization=_read_optional(fields, "authorization", _Text),
        layout=_read_optional(fields, "layout", _Text),
        traces=fields.get("traces") is True,
        access_key=_read_optional(fields, "access_key", _Text),
        relayed_user=(
            None
            if fields.get("relayed_user") is None
            else _read_text(fields, "relayed_user", TEXT_MAX)
        ),
        token=_read_optional(fields, "token", _Text),
        zone=_read_optional(fields, "zone", _Text),
        host=_read_optional(fields, "host", _Text),
        roster=_read_optional(fields, "roster", _Text),
        region=_read_optional(fields, "region", _Text),
        partitions=_read_number(fields, "partitions") if "partitions" in fields else 0,
        active_protocol=_read_optional(fields, "active_protocol", int),
        grpc_port=_read_number(fields, "grpc_port") if "grpc_port" in fields else 0,
        clock_ms=_read_number(fields, "clock_ms") if "clock_ms" in fields else 0,
        time_ms=_read_number(fields, "time_ms") if "time_ms" in fields else 0,
        up_since_ms=_read_number(fields, "up_since_ms") if "up_since_ms" in fields else 0,
        mark=_read_optional(fields, "mark", tuple[int, int]),
        ancestors=_read_optional(fields, "ancestors", tuple[_Incarnation, ...]),
        witnessed=_read_optional(fields, "witnessed", tuple[tuple[_Text, _Text, int], ...]),
    )
    if hello.version_min > hello.version_max:
        raise ProtocolViolation(f"a hello offers protocol {_format_versions(hello)}")
    if hello.role == "node" and not (hello.cluster and hello.name and hello.durability):
        raise ProtocolViolation("a node's hello lacks its cluster, name or durability")
    return hello


def _read_optional(fields: dict[Any, Any], name: str, shape: Any) -> Any:
    """Return a field that may be missing, or its default."""
    if not fields.get(name):
        return Hello._field_defaults[name]
    try:
        return msgspec.convert(fields[name], shape)
    except msgspec.ValidationError as error:
        raise ProtocolViolation(f"a hello's {name} is invalid: {error}") from error


def _read_text(fields: dict[Any, Any], name: str, length_max: int) -> str:
    value = fields.get(name)
    if type(value) is not str or len(value) > length_max:
        raise ProtocolViolation(f"a hello's {name} is not text of at most {length_max} characters")
    return value


def _read_choice(fields: dict[Any, Any], name: str, allowed: tuple[str, ...]) -> str:
    value = fields.get(name)
    if type(value) is not str or value not in allowed:
        raise ProtocolViolation(f"a hello's {name} must be one of {allowed}")
    return value


def _read_number(fields: dict[Any, Any], name: str) -> int:
    value = fields.get(name)
    if type(value) is not int or not 0 <= value < 1 << 63:
        raise ProtocolViolation(f"a hello's {name} is not a number")
    return value


def _read_fingerprint(fields: dict[Any, Any]) -> bytes:
    value = fields.get("cluster")
    if type(value) is not bytes or len(value) > TEXT_MAX:
        raise ProtocolViolation(f"a hello's cluster is not at most {TEXT_MAX} bytes")
    return value


def _format_versions(hello: Hello) -> str:
    return f"{hello.version_min}-{hello.version_max}"
