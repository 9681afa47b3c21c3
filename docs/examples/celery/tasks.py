"""Celery tasks that share state. Set CELERY_BROKER_URL, then: `celery --app tasks worker`."""

import os

from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded

from dynamo_client.sync import Client

app = Celery("tasks")

# Each forked worker opens its own connection, even if the parent has used this client.
state = Client(os.environ.get("DYNAMO_URL", "dynamo://127.0.0.1:7400")).mapping("jobs")


@app.task
def count_sale(order: str, units: int) -> None:
    """Count an order at most once, although the broker may deliver it again."""
    if state.add(f"order:{order}", units, ttl="7d"):
        state.increment("units sold", units)


@app.task(soft_time_limit=60)
def build_report(name: str, orders: int) -> None:
    """Sum the first orders. The time limit also interrupts a call of the client."""
    try:
        report = sum(state.get(f"order:{number}", 0) for number in range(orders))
    except SoftTimeLimitExceeded:
        report = "timed out"
    state.set(f"report:{name}", report, ttl=3600)
