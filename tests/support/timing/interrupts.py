"""Raise an exception where a signal handler could."""

import itertools
import sys
from collections.abc import Callable
from typing import Any


def interrupt_at(point: int, error: BaseException, request: Callable[[], object]) -> bool:
    """Raise `error` at the nth place where a signal handler can run; False if there are fewer."""
    places = itertools.count()

    def profile(frame: Any, event: str, _: object) -> None:
        is_finalizer = frame.f_code.co_name in ("__del__", "<genexpr>")
        if event in ("call", "c_return") and not is_finalizer and next(places) == point:
            raise error

    raised = None
    try:
        sys.setprofile(profile)
        request()
    except BaseException as caught:
        raised = caught
    finally:
        sys.setprofile(None)
    if next(places) <= point:
        assert raised is None
        return False
    assert raised is error or getattr(raised, "__cause__", None) is error, (point, raised)
    return True
