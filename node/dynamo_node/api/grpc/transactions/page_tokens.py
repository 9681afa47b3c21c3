"""Page tokens: the last row of a page, and a digest of the query or scan that it continues.

A token from before release 0.4.0 has no digest, and continues any selection.
"""

from dynamo.errors import CannotDecode, InvalidRequest
from dynamo.transactions.service.requests import Row, Select
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.layout import compute_digest


class _Token(Row, frozen=True):
    selection: bytes = b""


def encode_token(last: Row, select: Select) -> bytes:
    return pack(_Token(last.key, last.sort_key, last.value, last.order, _identify(select)))


def parse_token(data: bytes, select: Select) -> Row:
    """Raises InvalidRequest."""
    try:
        token = unpack(data, _Token)
    except CannotDecode:
        raise InvalidRequest("page_token is not one that a page returned") from None
    if token.selection not in (b"", _identify(select)):
        raise InvalidRequest(
            "page_token is from another table, index, key or segment; repeat that request with it"
        )
    return Row(token.key, token.sort_key, token.value, token.order)


def _identify(select: Select) -> bytes:
    named = select.table, select.index, select.key, select.segment, select.segments
    return compute_digest(pack(named), 4)
