"""Marks the calls that browsing and carts cause, which do not wait for a silent quorum."""

from contextvars import ContextVar

IS_SHOPPING = ContextVar("is_shopping", default=False)
SHOPPING_HEADER = "shop-shopping"
