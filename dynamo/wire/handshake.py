"""The handshake: who speaks, for which cluster, in which protocol versions.

    dialer                                   acceptor
      | -- DYNM len {versions, role, ...} --> |  agree() or refuse
      | <-- DYNM len {versions, role, ...} -- |
      | <========= frames both ways ========> |

Each side sends one Hello, the acceptor after it has read the dialer's, so that it can say which
boot of that very peer it remembers. Instead of a Hello the acceptor may send a Refusal, a
sentence for whoever reads the dialer's log. The envelope (magic, length, msgpack map, unknown
keys ignored) stays the same in all protocol versions; only what follows may change.
"""

from collections.abc import Iterable
from typing import Annotated, Any, Final, Literal, NamedTuple, cast, get_args

import msgpack
import msgspec

from dynamo.errors import IncompatiblePeer, ProtocolViolation, WrongCluster
from dynamo.protocol import PROTOCOL_MAX, PROTOCOL_MIN
from dynamo.wire import wrong_protocol as strangers

MAGIC: Final = b"DYNM"
HELLO_BYTES_MAX: Final = 8192
TEXT_MAX: Final = 256
"""The longest name, incarnation or fingerprint."""
REASON_MAX: Final = 1024
RELAY_READY: Final = 150
"""The kind of the first message on a relayed connection: the target has accepted it."""

Role = Literal["node", "client"]
Durability = Literal["", "fsync", "interval", "memory"]

_PREFIX_BYTES: Final = len(MAGIC) + 2

_Text = Annotated[str, msgspec.Meta(max_length=TEXT_MAX)]
_Address = tuple[_Text, Annotated[int, msgspec.Meta(gt=0, lt=1 << 16)]]
MemberAddress = tuple[str, tuple[str, int]]


class Hello(NamedTuple):
    """What each side says of itself, once."""

    role: Role
    name: str
    cluster: bytes
    """The cluster's fingerprint. A client may leave it empty (any) and learns it from the node."""
    version_min: int = PROTOCOL_MIN
    version_max: int = PROTOCOL_MAX
    incarnation: str = ""
    boot: int = 0
    durability: Durability = ""
    """Promises P1, P5 and P7 hold among `fsync` nodes only. Empty for a client."""
    boot_remembered: int | None = None
    """A number above the other side's boot if its disk was set back as this side remembers it: then
    the other must rebuild."""
    epoch: int = 0
    """That of the ring which a node holds."""
    learns: bool = False
    """Said by a node that does not know the dialer, and whose ring is another: this link stays,
    whoever dialed it, for whose ring is older has no other way to hear who the members are."""
    boot_history: tuple[int, ...] = ()
    """The node's earlier `boot` numbers, from which peers detect a rolled-back disk."""
    expects: str = ""
    """The node that the dialer means to reach; any other node refuses. Empty: any node."""
    address: tuple[str, int] | None = None
    """Between nodes: the host and port at which the sender is reached."""
    members: tuple[MemberAddress, ...] = ()
    """Between nodes: addresses that the sender has for other members."""
    relays: bool = False
    """Whether this node understands `relay_to`."""
    relay_to: str = ""
    """From a client: the member to which the node is to relay this connection."""


class Refusal(NamedTuple):
    """The acceptor's answer to a dialer that it will not talk to."""

    reason: str


def encode_hello(hello: Hello) -> bytes:
    """The first bytes on a connection."""
    return _envelope(hello._asdict())


def fit_members(members: Iterable[MemberAddress]) -> tuple[MemberAddress, ...]:
    """Return the first of `members` that fit into a Hello beside its other fields."""
    fitting, room = [], HELLO_BYTES_MAX // 2
    for member in members:
        room -= len(msgpack.packb(member))
        if room < 0:
            break
        fitting.append(member)
    return tuple(fitting)


def encode_refusal(reason: str) -> bytes:
    """The first and last bytes on a connection that is refused."""
    return _envelope({"refused": reason[:REASON_MAX]})


def agree(mine: Hello, theirs: Hello) -> int:
    """The protocol version both speak: the highest. Raises WrongCluster or IncompatiblePeer."""
    version = min(mine.version_max, theirs.version_max)
    if version < max(mine.version_min, theirs.version_min):
        raise IncompatiblePeer(
            f"{theirs.role} {theirs.name!r} speaks protocol {_span(theirs)}, we speak {_span(mine)}"
        )
    if mine.cluster and theirs.cluster and mine.cluster != theirs.cluster:
        raise WrongCluster(
            f"{theirs.role} {theirs.name!r} is of cluster {theirs.cluster.hex()},"
            f" we are of {mine.cluster.hex()}"
        )
    if mine.role == theirs.role == "client":
        raise ProtocolViolation(f"two clients, {mine.name!r} and {theirs.name!r}, cannot talk")
    for dialer, acceptor in ((mine, theirs), (theirs, mine)):
        if dialer.expects not in ("", acceptor.name):
            raise ProtocolViolation(f"{acceptor.name} is at this address, not {dialer.expects}")
    return version


class HelloDecoder:
    """Bytes in, one Hello or Refusal out; bytes beyond it are in `rest`."""

    __slots__ = ("_buffer", "port", "rest")

    def __init__(self) -> None:
        self._buffer = b""
        self.port = 0
        """Where the acceptor listens, if known: a stranger is told of the ports beside it."""
        self.rest = b""
        """What came behind the Hello: the first frames."""

    def feed(self, data: bytes) -> Hello | Refusal | None:
        """None as long as bytes are missing. Raises ProtocolViolation only."""
        self._buffer += data  # bounded by HELLO_BYTES_MAX plus one read, so never quadratic
        buffer = self._buffer
        if not buffer.startswith(MAGIC[: len(buffer)]):
            raise ProtocolViolation(strangers.told(buffer, self.port))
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
        """What tells the dialer so, whoever it is."""
        return strangers.answered(self._buffer, reason) or encode_refusal(reason)


def _envelope(fields: dict[str, Any]) -> bytes:
    body: bytes = msgpack.packb(fields)
    assert len(body) <= HELLO_BYTES_MAX, f"a hello of {len(body)} bytes is too long"
    return MAGIC + len(body).to_bytes(2, "big") + body


def _decode(body: bytes) -> Hello | Refusal:
    try:
        fields = msgpack.unpackb(body)
    except Exception as wrong:  # msgpack has no root exception
        raise ProtocolViolation(f"a hello is not msgpack: {type(wrong).__name__}") from wrong
    if type(fields) is not dict:
        raise ProtocolViolation("a hello is not a map")
    if "refused" in fields:
        return Refusal(_text(fields, "refused", REASON_MAX))
    hello = Hello(
        role=cast(Role, _word(fields, "role", get_args(Role))),
        name=_text(fields, "name", TEXT_MAX),
        cluster=_fingerprint(fields),
        version_min=_number(fields, "version_min"),
        version_max=_number(fields, "version_max"),
        incarnation=_text(fields, "incarnation", TEXT_MAX),
        boot=_number(fields, "boot"),
        boot_history=_optional(fields, "boot_history", tuple[int, ...]),
        durability=cast(Durability, _word(fields, "durability", get_args(Durability))),
        boot_remembered=(
            None if fields.get("boot_remembered") is None else _number(fields, "boot_remembered")
        ),
        epoch=_number(fields, "epoch") if "epoch" in fields else 0,
        learns=fields.get("learns") is True,
        expects=_optional(fields, "expects", _Text),
        address=_optional(fields, "address", _Address),
        members=_optional(fields, "members", tuple[tuple[_Text, _Address], ...]),
        relays=fields.get("relays") is True,
        relay_to=_optional(fields, "relay_to", _Text),
    )
    if hello.version_min > hello.version_max:
        raise ProtocolViolation(f"a hello offers protocol {_span(hello)}")
    if hello.role == "node" and not (hello.cluster and hello.name and hello.durability):
        raise ProtocolViolation("a node's hello lacks its cluster, name or durability")
    return hello


def _optional(fields: dict[Any, Any], name: str, shape: Any) -> Any:
    """Return a field that older releases do not send, or its default."""
    if not fields.get(name):
        return Hello._field_defaults[name]
    try:
        return msgspec.convert(fields[name], shape)
    except msgspec.ValidationError as error:
        raise ProtocolViolation(f"a hello's {name} is invalid: {error}") from error


def _text(fields: dict[Any, Any], name: str, length_max: int) -> str:
    value = fields.get(name)
    if type(value) is not str or len(value) > length_max:
        raise ProtocolViolation(f"a hello's {name} is not text of at most {length_max} characters")
    return value


def _word(fields: dict[Any, Any], name: str, allowed: tuple[str, ...]) -> str:
    value = fields.get(name)
    if type(value) is not str or value not in allowed:
        raise ProtocolViolation(f"a hello's {name} is none of {allowed}")
    return value


def _number(fields: dict[Any, Any], name: str) -> int:
    value = fields.get(name)
    if type(value) is not int or not 0 <= value < 1 << 63:
        raise ProtocolViolation(f"a hello's {name} is not a number")
    return value


def _fingerprint(fields: dict[Any, Any]) -> bytes:
    value = fields.get("cluster")
    if type(value) is not bytes or len(value) > TEXT_MAX:
        raise ProtocolViolation(f"a hello's cluster is not at most {TEXT_MAX} bytes")
    return value


def _span(hello: Hello) -> str:
    return f"{hello.version_min}-{hello.version_max}"
