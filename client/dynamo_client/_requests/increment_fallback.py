"""An increment as the function of an `update`, for codecs that nodes lack."""

from dynamo.codecs.values import Codec, decode_value, encode_value
from dynamo.errors import CannotDecode
from dynamo.messages.strong import Increment
from dynamo.model.update_results import KEEP, Keep
from dynamo.strong.increments import compute_sum
from dynamo.strong.integers import is_int64
from dynamo.strong.register import Verdict


class IncrementStep:
    """Maps a payload to the next one, and holds the result of its latest call.

    It refuses by returning KEEP, because only then does `update` confirm that the value is current.
    """

    def __init__(self, increment: Increment, codec: Codec) -> None:
        self._increment, self._codec = increment, codec
        self.verdict, self.number = Verdict.MISSING, 0
        self.first_payload: bytes | None = None
        """The value with which to create a missing item. That write has a TTL of its own."""

    def __call__(self, payload: bytes | None) -> bytes | Keep:
        current, self.first_payload = None if payload is None else self._read(payload), None
        self.verdict, self.number = compute_sum(payload is not None, current, self._increment)
        if self.verdict is not Verdict.APPLIED:
            return KEEP
        after = encode_value(self._codec, self.number)
        if payload is not None:
            return after
        self.first_payload = after
        return KEEP

    def _read(self, payload: bytes) -> int | None:
        try:
            value = decode_value(self._codec, payload)
        except CannotDecode:
            return None
        return value if is_int64(value) else None
