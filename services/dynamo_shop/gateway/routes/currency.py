"""Currencies."""

from dynamo_shop.gateway.route import ALL, Route

LIST_CURRENCIES = Route(
    "GET /api/currencies", "currency.ListCurrencies", "browse", "List currencies.", cache_s=3600
)
CONVERT = Route(
    "POST /api/currencies/convert", "currency.Convert", "browse", "Convert an amount.", accept=ALL
)
ROUTES = (LIST_CURRENCIES, CONVERT)
