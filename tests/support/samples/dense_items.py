"""Valid DynamoDB items that are as hard to compress as their size allows."""

from base64 import b64encode
from random import Random

from dynamo.transactions.dynamodb.values import MAX_ITEM_BYTES, Item, Value
from dynamo.transactions.dynamodb.values.numbers import normalize_number
from dynamo.transactions.dynamodb.values.size import text_size, value_size

KINDS = ("S", "N", "B", "SS", "NS", "BS", "BOOL", "NULL", "M")
_CODE_POINTS = {1: (0, 0x80), 2: (0x80, 0x800), 3: (0x800, 0xD800), 4: (0x10000, 0x110000)}


class DenseItems:
    """Random contents, with lengths of a geometric distribution, which has the most entropy."""

    def __init__(self, seed: int, kinds: tuple[str, ...], mean_bytes: int, members: int) -> None:
        self._random, self._kinds = Random(seed), kinds
        self._mean_bytes, self._members = mean_bytes, members

    def build(self, size: int = MAX_ITEM_BYTES - 100, *, as_list: bool = False) -> Item:
        """Return an item of at most `size` bytes: top-level attributes, or one list."""
        item: Item = {"l": {"L": []}} if as_list else {}
        size -= 4
        while True:
            name, value = "" if as_list else self._text(1 + self._length(3)), self._value()
            if name in item:
                continue
            if (size := size - text_size(name) - value_size(value) - as_list) < 0:
                return item
            if as_list:
                item["l"]["L"].append(value)
            else:
                item[name] = value

    def _value(self, is_nested: bool = False) -> Value:
        kind = self._random.choice(self._kinds)
        if kind in ("BOOL", "NULL"):
            return {kind: kind == "NULL" or self._random.random() < 0.5}
        if len(kind) == 1 and kind != "M":
            return {kind: self._scalar(kind)}
        members = range(1 + self._length(self._members))
        if kind != "M":
            return {kind: [*dict.fromkeys(self._scalar(kind[0]) for _ in members)]}
        names = () if is_nested else [self._text(1 + self._length(2)) for _ in members]
        return {kind: {name: self._value(is_nested=True) for name in names}}

    def _scalar(self, kind: str) -> str:
        random, length = self._random, self._length(self._mean_bytes)
        if kind == "S":
            return self._text(length)
        if kind == "B":
            return b64encode(random.randbytes(length)).decode()
        digits = random.randrange(100 ** min(1 + length // 2, 19))
        return normalize_number(f"{random.choice('++-')}{digits}e{2 * random.randint(-65, 44)}")

    def _text(self, size: int) -> str:
        text = ""
        while size:
            width = min(size, *self._random.choices((1, 2, 3, 4), (88, 9, 2, 1)))
            text, size = text + chr(self._random.randrange(*_CODE_POINTS[width])), size - width
        return text

    def _length(self, mean: int) -> int:
        return int(self._random.expovariate(1 / mean))
