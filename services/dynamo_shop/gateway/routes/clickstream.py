"""Click events from browsers and apps."""

from dynamo_shop.gateway.route import VISITOR_ID, Route
from dynamo_shop.gateway.visit import Visit


def refuses_tracking(visit: Visit) -> bool:
    """Return whether the browser sends the Global Privacy Control signal."""
    return visit.connection.headers.get("sec-gpc") == "1"


RECORD_CLICKS = Route(
    "POST /api/events",
    "clickstream.RecordClicks",
    "use_cart",
    "Record 1 to 50 views and clicks, unless the caller has opted out.",
    accept=("events",),
    bind={"visitor_id": VISITOR_ID, "opted_out": refuses_tracking},
)
ROUTES = (RECORD_CLICKS,)
