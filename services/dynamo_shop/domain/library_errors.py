"""Gives the errors of the library's carts and logins the reasons that the shop's callers know."""

from collections.abc import Iterator
from contextlib import contextmanager

from dynamo_client import CannotDecode, CartFull
from dynamo_shop.domain.errors import LimitExceeded, UnreadableValue


@contextmanager
def as_shop_errors() -> Iterator[None]:
    try:
        yield
    except CartFull as error:
        raise LimitExceeded(str(error)) from None
    except CannotDecode as error:
        raise UnreadableValue(str(error)) from error
