"""Write and read until SIGTERM, then read every write again. One failed request fails the run."""

import signal
import threading

from dynamo_client.sync import connect

WRITES = 20_000
PAUSE_S = 0.05

stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with connect("n1:7400,n2:7400,n3:7400", timeout_ms=30_000, connect_timeout_ms=30_000) as db:
    cart = db.table("cart")
    for last in range(WRITES):
        cart.put(f"load {last}", last)
        assert cart.get(f"load {last}").values == [last], last
        if last == 0:
            print("started")
        if stop.wait(PAUSE_S):
            break
    assert stop.is_set(), "the load ended before the operation that it should accompany"
    for number in range(last + 1):
        assert cart.get(f"load {number}", r=3).values == [number], number
    print(f"{last + 1} writes; none failed or was lost")
