"""Sales by day. Each currency has its own page, so that no figure depends on an exchange rate."""

from starlette.responses import Response

from dynamo_protos.shop.common_pb2 import Money
from dynamo_protos.shop.order_pb2 import Sales
from dynamo_shop.domain.money import from_message
from dynamo_shop.gateway.routes.analytics import GET_SALES
from dynamo_shop.gateway.storefront.page import declare_staff_page
from dynamo_shop.gateway.storefront.view import View


async def show_sales(view: View) -> Response:
    report = await view.run(GET_SALES)
    busiest_first = sorted(report.totals, key=lambda each: -each.orders)
    totals = {each.revenue.currency_code: each for each in busiest_first}
    if (currency := view.query.get("currency", "")) not in totals:
        currency = next(iter(totals), view.shared.currencies.shop_currency_code)
    zero = Money(currency_code=currency)
    empty = Sales(revenue=zero, refunds=zero, chargebacks=zero, net=zero)
    days = [
        (day.date, next((s for s in day.sales if s.revenue.currency_code == currency), empty))
        for day in report.days
    ]
    peak = max((sales.revenue for _, sales in days), key=_count_nanos)
    return await view.render(
        "staff/sales.html",
        is_counting=report.is_counting,
        zone=report.time_zone or "UTC",
        currency=currency,
        totals=totals or {currency: empty},
        days=days,
        peak=peak,
        percent_of_peak=lambda money: 100 * _count_nanos(money) / (_count_nanos(peak) or 1),
    )


def _count_nanos(money: Money) -> int:
    return from_message("amount", money).nanos


PAGES = (declare_staff_page("GET /staff/sales", show_sales),)
