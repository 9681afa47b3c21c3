"""Decoders that check the types and bounds of a record's fields, by format (`codec`)."""

from collections.abc import Callable
from typing import Annotated, Any, Final, Literal

from msgspec import Meta
from msgspec.msgpack import Decoder

from dynamo.records.expiry_times import NEVER
from dynamo.records.record import OPERATION_BYTES

_Counter = Annotated[int, Meta(gt=0)]
_Id = Annotated[bytes, Meta(min_length=OPERATION_BYTES, max_length=OPERATION_BYTES)]
_Vector = dict[str, _Counter]
StoredGaps = dict[str, tuple[tuple[int, int], ...]] | None
_Operations = dict[_Id, Literal[1, 2]]
"""OVERWRITTEN or FENCED."""
_Retried = tuple[_Id, ...]
_Expiries = dict[_Id, Annotated[int, Meta(gt=0, lt=NEVER)]]
_Values = tuple[tuple[str, _Counter, int, _Id, bytes | None], ...]
_Decode = Callable[[Any], Any]

decode_plain: Final[_Decode] = Decoder(
    tuple[int, bytes, _Vector, StoredGaps, int, _Operations, _Values]
).decode
decode_retried: Final[_Decode] = Decoder(
    tuple[int, bytes, _Vector, StoredGaps, int, _Operations, _Retried, _Values]
).decode
decode_expiring: Final[_Decode] = Decoder(
    tuple[int, bytes, _Vector, StoredGaps, int, _Operations, _Retried, _Expiries, _Values]
).decode
decode_value: Final[_Decode] = Decoder(tuple[str, int, int, bytes, bytes | None]).decode
