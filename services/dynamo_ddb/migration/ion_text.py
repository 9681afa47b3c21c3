"""Parses the part of Amazon Ion's text form that DynamoDB has types for. Raises ValueError.

amazon.ion's parser takes 10 µs for each character of a string, and quadratic time for a long one.
"""

import codecs
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import IO, Any

from dynamo.transactions.dynamodb.values import MAX_ITEM_BYTES, Value
from dynamo.transactions.dynamodb.values.validation import MAX_DEPTH

SYMBOLS_MAX = 100_000
"""Defined since the last version marker. A long one counts once for each 100 bytes."""
TOO_MANY_SYMBOLS = "it imports a shared symbol table, or defines too many symbols"
TOO_LARGE = "the item is too large, or nested too deeply"

_NUMBER_CHARS = 1000
_SETS = {f"$dynamodb_{type}S": type for type in "SNB"}
_TABLE = "$ion_symbol_table"
_SYSTEM_SYMBOLS = (
    *(None, "$ion", "$ion_1_0", _TABLE, "name", "version", "imports", "symbols", "max_id"),
    "$ion_shared_symbol_table",
)
_TOKEN = re.compile(
    r"""(?:\s++|//[^\n\r]*+|/\*.*?\*/)*+
    (?: (?P<blob>\{\{[\w+/=\s]*+\}\})
      | (?P<mark>::|\{\{(?=\s*["'])|\{(?!\{)|[][},:(])
      | "(?P<string>(?:[^"\\\n\r]++|\\\r\n|\\.)*+)"
      | '''(?P<long>(?:[^'\\]++|\\.|'(?!''))*+)'''
      | '(?P<quoted>(?:[^'\\\n\r]++|\\\r\n|\\.)*+)'(?!')
      | (?P<null>null(?:\.(?:null|bool|int|float|decimal|timestamp|string|symbol|[bc]lob|struct
                            |list|sexp))?(?![\w$.]))
      | (?P<word>[A-Za-z_$][\w$]*+)
      | (?P<number>[-+0-9][\w.:+-]*+)
      | (?P<end>\Z)
      | (?P<other>) )""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_DIGITS = r"[0-9](?:_?[0-9])*"
_DECIMAL = re.compile(rf"-?(?:0|(?!0){_DIGITS})(?:\.(?:{_DIGITS})?)?(?:[dD][+-]?[0-9]+)?")
_RADIX = re.compile(r"-?0[xXbB][0-9a-fA-F]\w*")
_ESCAPE = re.compile(r"\\(x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|.)", re.DOTALL)
_ESCAPES = dict(zip("0abtnfrv\"'?\\/", "\0\a\b\t\n\f\r\v\"'?\\/", strict=True))
_ESCAPES |= {"\n": ""}


def build_list(members: list[Value], annotations: Sequence[str | None]) -> Value:
    """Return a list, or the set that an annotation makes of it."""
    type = next((_SETS[each] for each in annotations if each in _SETS), None)
    if type is None:
        return {"L": members}
    if any(type not in member for member in members):
        raise ValueError(f"a set of {type} has a member of another type")
    return {f"{type}S": [member[type] for member in members]}


class TextParser:
    """Holds enough text for a record of `chars_max`, with the space before it."""

    def __init__(self, head: bytes, stream: IO[bytes], chars_max: int) -> None:
        self._stream, self._chars_max = stream, chars_max
        self._decoder = codecs.getincrementaldecoder("utf-8-sig")()
        self._text, self._is_whole = self._decoder.decode(head), False
        self._position = self._record_start = self._elements = self._symbol_count = 0
        self._kind = self._token = ""
        self._symbols: list[str | None] = [*_SYSTEM_SYMBOLS]
        self._is_in_table = False

    def read_records(self) -> Iterator[Value]:
        """Yield the values at the top level, and those of a list there one by one."""
        self._begin_record()
        self._advance()
        while self._kind != "end":
            if self._kind in ("word", "quoted") and self._token == "$ion_1_0":
                if self._kind == "word":
                    self._symbols, self._symbol_count = [*_SYSTEM_SYMBOLS], 0
                self._advance()
                continue
            annotations = self._read_annotations()
            if self._accept("["):
                for _ in self._read_members("]"):
                    yield self._read_value(1)
                    self._begin_record()
            elif annotations[:1] == [_TABLE] and (self._kind, self._token) == ("mark", "{"):
                self._read_symbol_table()
            else:
                yield self._read_value(0)
                self._begin_record()

    def _begin_record(self) -> None:
        """Call it after a record, whose next token has been read."""
        if not self._is_whole and len(self._text) - self._position <= self._chars_max + 3:
            self._text, self._position = self._text[self._position :], 0
            while not self._is_whole and len(self._text) <= 2 * self._chars_max:
                content = self._stream.read(self._chars_max)
                self._is_whole = not content
                self._text += self._decoder.decode(content, self._is_whole)
        self._record_start, self._elements = self._position, 0

    def _advance(self) -> None:
        match = _TOKEN.match(self._text, self._position)
        assert match is not None, "the last alternative is empty"
        self._kind = kind = match.lastgroup or ""
        self._token, self._position = match[kind], match.end()
        if kind == "other" and self._is_whole:
            raise ValueError(f"cannot read {self._text[self._position : self._position + 20]!r}")
        if kind == "other" or self._position - self._record_start > self._chars_max:
            cause = "malformed, or longer" if kind == "other" else "longer"
            raise ValueError(f"{cause} than {self._chars_max:,} characters")

    def _accept(self, mark: str) -> bool:
        is_next = self._kind == "mark" and self._token == mark
        if is_next:
            self._advance()
        return is_next

    def _expect(self, mark: str) -> None:
        if not self._accept(mark):
            raise self._build_error(mark)

    def _build_error(self, expected: str) -> ValueError:
        found = f"expected {expected}, not {self._token[:20]!r}"
        return ValueError("the file is truncated" if self._kind == "end" else found)

    def _read_members(self, closing: str) -> Iterator[None]:
        """Yield before each member of a container."""
        while not self._accept(closing):
            yield
            if not self._accept(","):
                self._expect(closing)
                return

    def _read_annotations(self) -> list[str | None]:
        annotations = []
        while self._kind in ("word", "quoted"):
            match = _TOKEN.match(self._text, self._position)
            if match is None or match["mark"] != "::":
                break
            annotations.append(self._read_name())
            self._advance()
            self._count(0)
        return annotations

    def _read_name(self) -> str | None:
        kind, token = self._kind, self._token
        if kind in ("string", "long"):
            return self._read_string()
        if kind not in ("word", "quoted"):
            raise self._build_error("a name")
        self._advance()
        if kind == "quoted" or not (token[0] == "$" and token[1:].isdigit()):
            return _unescape(token)
        if int(token[1:]) >= len(self._symbols):
            raise ValueError(f"the symbol {token[:20]} is not defined")
        return self._symbols[int(token[1:])]

    def _read_string(self) -> str:
        """Long strings in a row are one."""
        parts, is_long = [_unescape(self._token)], self._kind == "long"
        self._advance()
        while is_long and self._kind == "long":
            self._count(0)
            parts.append(_unescape(self._token))
            self._advance()
        return "".join(parts)

    def _count(self, depth: int) -> None:
        self._elements += 1
        if self._elements > MAX_ITEM_BYTES // 2 or depth > MAX_DEPTH + 3:
            raise ValueError(TOO_LARGE)

    def _read_value(self, depth: int) -> Value:
        self._count(depth)
        annotations = self._read_annotations()
        kind, token = self._kind, self._token
        if self._accept("["):
            members = [self._read_value(depth + 1) for _ in self._read_members("]")]
            return build_list(members, annotations)
        if self._accept("{"):
            fields: dict[Any, Value] = {}
            for _ in self._read_members("}"):
                name = self._read_name()
                self._expect(":")
                fields[name] = self._read_value(depth + 1)
            return {"M": fields}
        if kind in ("string", "long"):
            return {"S": self._read_string()}
        if self._is_in_table and kind in ("word", "quoted"):
            return {"symbol": self._read_name()}
        if kind == "end" or (kind == "mark" and token not in ("(", "{{")):
            raise self._build_error("a value")
        value = _convert(kind, token)
        self._advance()
        return value

    def _read_symbol_table(self) -> None:
        self._is_in_table = True
        table = self._read_value(0)["M"]
        self._is_in_table = False
        if table.get("imports") != {"symbol": _TABLE}:
            self._symbols, self._symbol_count = [*_SYSTEM_SYMBOLS], 0
        symbols = [each.get("S") for each in table.get("symbols", {}).get("L", ())]
        self._symbols += symbols
        self._symbol_count += sum(1 + len(each or "") // 100 for each in symbols)
        if table.get("imports", {}).get("L") or self._symbol_count > SYMBOLS_MAX:
            raise ValueError(TOO_MANY_SYMBOLS)


def _convert(kind: str, token: str) -> Value:
    if kind == "null":
        return {"NULL": True}
    if kind == "blob":
        return {"B": b64encode(b64decode("".join(token[2:-2].split()), validate=True)).decode()}
    if kind == "word" and token in ("true", "false"):
        return {"BOOL": token == "true"}
    if kind != "number":
        type = {"(": "sexp", "{{": "clob", "nan": "float"}.get(token, "symbol")
        raise ValueError(f"DynamoDB has no type for a {type}")
    if len(token) > _NUMBER_CHARS:
        raise ValueError("a number has too many digits")
    if _RADIX.fullmatch(token):
        return {"N": str(int(token, 0))}
    if not _DECIMAL.fullmatch(token):
        raise ValueError(f"DynamoDB has no type for a float or a timestamp, such as {token[:30]}")
    return {"N": str(Decimal(token.lower().replace("d", "e")))}


def _unescape(text: str) -> str:
    text = text.replace("\r\n", "\n").replace("\r", "\n")  # as in a long string
    if "\\" not in text:
        return text
    return _ESCAPE.sub(_expand, text).encode("utf-16", "surrogatepass").decode("utf-16")


def _expand(match: re.Match[str]) -> str:
    if (escape := match[1]) in _ESCAPES:
        return _ESCAPES[escape]
    if len(escape) == 1:
        raise ValueError(f"a string has the invalid escape {match[0]!r}")
    return chr(int(escape[1:], 16))
