"""Turn a product feed in RSS 2.0 or Atom into a table with a row per item."""

import io
from typing import IO, NoReturn
from xml.parsers import expat

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.sizes import GapMeter, measure_text
from dynamo.toolkit.inputs.source import Source
from dynamo.toolkit.inputs.tables import InputTable
from dynamo_shop.tools.importer.limits import CELL_CHARS_MAX, check_held, check_size
from dynamo_shop.tools.importer.spools import Spool

DEPTH_MAX, NAMES_MAX, ITEM_ELEMENTS_MAX = 32, 1000, 10_000
"""The levels of a feed, its distinct element and attribute names, and the elements of one item."""

_READ_BYTES = 1 << 20
_ELEMENT_CHARS = 32
"""What an element counts for beside its text."""
_ITEMS = ("item", "entry")
_LISTS = ("additional_image_link", "product_type")


def is_xml(source: Source) -> bool:
    stream = source.stream
    head = stream.peek(200) if isinstance(stream, io.BufferedReader) else b""
    text = head[:200].replace(b"\0", b"").lstrip(b"\xef\xbb\xbf\xff\xfe \t\r\n")
    return text.startswith((b"<?xml", b"<rss", b"<feed"))


def read_feed(source: Source) -> InputTable:
    """Raises InputError."""
    reader = _FeedReader(source.name)
    try:
        reader.read(source.stream)
    except expat.ExpatError as error:
        problem = f"invalid XML: {expat.ErrorString(error.code)}"
        raise InputError(source.name, error.lineno, problem) from None
    except (LookupError, ValueError) as error:
        if isinstance(error, InputError):
            raise
        raise InputError(source.name, 1, f"{error}; save the feed as UTF-8") from None
    if not reader.items:
        raise InputError(source.name, None, "no <item> or <entry>; expected an RSS or Atom feed")
    columns = list(dict.fromkeys(name for _, item in reader.items for name in item))
    rows = ((line, [item.get(name, "") for name in columns]) for line, item in reader.items)
    return InputTable(source.name, columns, rows)


class _FeedReader:
    """Reads only an item's children: a deeper `price`, as in `shipping`, is not the product's."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.items = Spool[tuple[int, dict[str, str]]]()
        self._item: dict[str, str] = {}
        self._item_line = self._chars_before_item = 0
        self._depth = 0
        """1 within an item, 2 within one of its children."""
        self._text: list[str] = []
        self._level = self._elements = self._chars = 0
        self._gap = GapMeter(name)
        self._names: dict[str, str] = {}
        self.parser = expat.ParserCreate(intern=self._names)
        self.parser.buffer_text = True
        self.parser.StartElementHandler = self._start
        self.parser.EndElementHandler = self._end
        self.parser.CharacterDataHandler = self._add_text
        self.parser.EntityDeclHandler = lambda *_: self._fail("remove the entity declaration")

    def read(self, stream: IO[bytes]) -> None:
        size = 0
        while piece := stream.read(_READ_BYTES):
            self.parser.Parse(piece, False)
            self._gap.skip(len(piece), self.parser.CurrentLineNumber)
            # Expat parses an unfinished tag or comment again with each piece.
            if (size := size + len(piece)) - self.parser.CurrentByteIndex > CELL_CHARS_MAX:
                self._fail(f"a tag or a comment has over {CELL_CHARS_MAX:,} bytes")
        self.parser.Parse(b"", True)

    def _start(self, tag: str, attributes: object) -> None:
        line, self._level = self.parser.CurrentLineNumber, self._level + 1
        self._elements = self._elements + 1 if self._depth else 0
        if self._level > DEPTH_MAX or self._elements > ITEM_ELEMENTS_MAX:
            self._fail("the item has too many elements, or they are nested too deeply")
        if len(self._names) > NAMES_MAX:
            self._fail(f"the feed has over {NAMES_MAX:,} different names of elements")
        self._gap.skip(0, line)
        if not self._depth and tag in _ITEMS:
            self._item, self._item_line, self._chars_before_item = {}, line, self._chars
            self._gap.reset()
        self._chars += _ELEMENT_CHARS * bool(self._depth)
        check_size(self._name, line, len(self.items) + (tag in _ITEMS), self._chars)
        if self._depth or tag in _ITEMS:
            self._depth += 1

    def _add_text(self, text: str) -> None:
        if self._depth == 2:
            self._text.append(text)
            self._chars += measure_text(text)
            check_size(self._name, self.parser.CurrentLineNumber, 0, self._chars)
            held = self._chars - self._chars_before_item
            check_held(self._name, self._item_line, 0, held, "an item")

    def _end(self, tag: str) -> None:
        if self._depth == 2:
            name, text, item = (tag.rpartition(":")[2], "".join(self._text).strip(), self._item)
            self._text = []
            if item.get(name) and name in _LISTS:
                item[name] += f"|{text}"
            elif name in ("price", "sale_price") and item.get(name, text) != text:
                self._fail(f"the item has a second <{tag}>; remove one")
            elif text and (":" in tag or name not in item):  # Atom has an <id> beside <g:id>
                item[name] = text
        elif self._depth == 1:
            self.items.append((self._item_line, self._item))
        self._depth, self._level = max(self._depth - 1, 0), self._level - 1

    def _fail(self, problem: str) -> NoReturn:
        raise InputError(self._name, self.parser.CurrentLineNumber, problem)
