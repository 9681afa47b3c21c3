"""Bounds of the replication of local tables between regions."""

from bounds.bound import Bound

_TEST = "simulation/regions/test_shipping.py"

SHIPPING: tuple[Bound, ...] = (
    Bound(
        "a node's unshipped writes for one region",
        ("dynamo.regions.outbox:BACKLOG_BYTES_MAX", "dynamo.regions.outbox:BACKLOG_AGE_MS_MAX"),
        "they are left to anti-entropy, and the lag grows until that has finished",
        "",
        f"{_TEST}::test_a_backlog_at_its_limit_is_left_to_anti_entropy",
    ),
    Bound(
        "writes per shipment, and unanswered bytes per link",
        ("dynamo.regions.shipper:BATCH_WRITES_MAX", "dynamo.regions.shipper:WINDOW_BYTES_MAX"),
        "further writes wait in the backlog",
        "",
        f"{_TEST}::test_a_backlog_is_sent_in_several_bounded_shipments",
    ),
    Bound(
        "the pause of a put that outruns shipping, and such pauses at once",
        ("dynamo.regions.write_pacer:PAUSE_MS_MAX", "dynamo.regions.write_pacer:PAUSED_MAX"),
        "the response is sent, and the backlog may grow to its limit",
        "",
        f"{_TEST}::test_writers_that_outrun_shipping_slow_down",
    ),
)

SHIPPING_OTHER_LIMITS = {"dynamo.regions.shipper:STEP_WRITES_MAX": "work per step"}
