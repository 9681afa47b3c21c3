"""A session's request that is under way when its table moves may be served by either region."""

from dataclasses import replace

from dynamo.model.effective_tables import place_table
from dynamo.model.table_config import TableConfig
from dynamo.model.types import TableId
from dynamo.records.sessions import SessionReadCheck, SessionState

SLOTS = {"eu": 0, "us": 1}
CART = TableConfig("cart", TableId(1), regions=(("eu", 3), ("us", 3)))
IN_US = place_table(None, CART, SLOTS, "us")
LEAVING_US = place_table(CART, replace(CART, regions=(("eu", 3),)), SLOTS, "us")
KEY = CART.id, b"k", b""


def test_a_read_trusts_the_new_region_only_once_the_write_has_arrived() -> None:
    table, has_arrived = IN_US, False
    session = SessionState(lambda: 1.0, b"", lambda *_: has_arrived, find_table=lambda _: table)
    session.used(IN_US, is_write=True)
    session.forget(KEY)  # only a quorum can now prove a result recent
    check = SessionReadCheck(session, KEY, IN_US, None)
    table = LEAVING_US
    assert not any(check.takes(b"", found=False) for _ in range(4))
    has_arrived = True
    assert [check.takes(b"", found=False) for _ in range(2)] == [False, True]


def test_a_write_counts_for_both_regions() -> None:
    session = SessionState(lambda: 1.0, find_table=lambda _: LEAVING_US)
    session.used(IN_US, is_write=True)
    assert not session.are_writes_here(IN_US)
    assert not session.are_writes_here(LEAVING_US)
