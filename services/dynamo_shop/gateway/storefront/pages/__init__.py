"""The pages, by topic."""

from dynamo_shop.gateway.storefront.pages import (
    account,
    browsing,
    cart,
    checkout,
    legal,
    login,
    orders,
    product,
    recovery,
    seller,
    wishlist,
)
from dynamo_shop.gateway.storefront.pages.staff import (
    currencies,
    fraud,
    fulfilment,
    operations,
    order_actions,
    order_list,
    products,
    profile,
    promotions,
    sales,
    setup,
    shipping,
    tax,
)

_CUSTOMER = (browsing, product, cart, login, recovery, checkout, orders, wishlist, account, legal)
_SETUP = (setup, profile, currencies, tax, shipping, products)
_MODULES = (
    *_CUSTOMER,
    *_SETUP,
    seller,
    fraud,
    promotions,
    order_list,
    order_actions,
    fulfilment,
    operations,
    sales,
)
PAGES = tuple(page for module in _MODULES for page in module.PAGES)
