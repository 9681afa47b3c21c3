"""Run `dynamo-shop` and SIGKILL it at the N-th save of one saga.

python shop_crash.py before|after N ORDER serve checkout …
"""

import os
import signal
import sys
from itertools import count
from typing import Any

from dynamo_client import StrongTable
from dynamo_shop.cli import main


def die_at(side: str, save: int, order_id: str) -> None:
    """`before`: a step ran but is not recorded. `after`: the next step has not run."""
    put, saves = StrongTable.put, count(1)

    async def put_or_die(table: StrongTable, *arguments: Any, **options: Any) -> int:
        if (table.name, arguments[0]) == ("shop_saga", order_id) and next(saves) == save:
            if side == "after":
                await put(table, *arguments, **options)
            os.kill(os.getpid(), signal.SIGKILL)
        return await put(table, *arguments, **options)

    StrongTable.put = put_or_die  # type: ignore[method-assign, assignment]


if __name__ == "__main__":
    die_at(sys.argv[1], int(sys.argv[2]), sys.argv[3])
    main(sys.argv[4:])
