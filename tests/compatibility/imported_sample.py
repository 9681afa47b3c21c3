"""A shop with an imported catalog, a promotion of each kind, orders that used them, and reviews."""

from typing import Any

from deployment import Deployment
from google.protobuf.json_format import MessageToDict
from rest_sample import ADDRESS, CARD, RestClient, dollars
from shop_client import ShopClient

CATALOG = """\
sku,name,description,short description,category,price,sale price,stock,status,group id,size
shirt-S,Linen shirt,Woven in Flanders,Linen,clothes,30.00,,20,active,shirt,S
shirt-M,Linen shirt,Woven in Flanders,Linen,clothes,30.00,,20,active,shirt,M
lamp,Lamp,Lumière douce,Soft,home,10.00,8.00,50,active,,
PIPE 1/2,Thin pipe,Half an inch,Thin,home,4.00,,9,active,,
PIPE 1-2,Wide pipe,One to two inches,Wide,home,6.00,,9,active,,
vase,Vase,Not for sale yet,Draft,home,15.00,,5,draft,,
"""
"""The SKUs of the pipes give the same id. The vase has only an import record."""
CATALOG_WITH_PATHS = """\
sku,name,category,price,stock
belt,Belt,Men > Sale,20.00,5
watch,Watch,"Men > Watches, Women > Sale",50.00,5
"""
"""Both are in `Men` and in `Sale`. Only its stored paths keep the watch out of `Men > Sale`."""
PROMOTIONS: dict[str, dict[str, Any]] = {
    "SHIP": {"kind": "free_shipping", "max_redemptions": 5},
    "BASIC": {
        "kind": "free_shipping",
        "shipping_options": ["standard"],
        "up_to_standard_rate": True,
        "ordered_by_benefit": True,
    },
    "TENTH": {"kind": "percentage", "percent": "10", "categories": ["clothes"]},
    "EUROPE": {
        "kind": "percentage",
        "percent": "5",
        "categories": ["clothes > shirts", "home"],
        "categories_confirmed": True,
        "countries": ["EU"],
    },
    "MEN": {"kind": "percentage", "percent": "50", "categories": ["Men > Sale"]},
    "FIVE": {"kind": "amount", "amount": dollars("5.00"), "max_per_user": 1},
    "PAIR": {"kind": "buy_x_get_y", "buy_quantity": 1, "free_quantity": 1, "product_ids": ["lamp"]},
}
ORDERS = {"plain": [], "shipped-free": ["SHIP"], "discounted": ["TENTH", "FIVE", "PAIR"]}
"""The promotion codes by idempotency key."""
STARS = {"shirt-S": 5, "shirt-M": 2}
"""The reviews of one variant group."""
GROUP_REVIEWS = "GET /api/products/shirt-S/reviews?with_variants=true"


def import_products(deployment: Deployment, text: str) -> None:
    (deployment.directory / "products.csv").write_text(text, encoding="utf-8")
    address = f"--address={deployment.address('serve')}"
    deployment.run("-m", "dynamo_shop", "import", "products.csv", address)


def buy_basket(user: RestClient, key: str, codes: list[str]) -> str:
    """Buy a shirt and two lamps, and return the order's id."""
    user("POST /api/cart/items", product_id="shirt-S", quantity=1)
    user("POST /api/cart/items", product_id="lamp", quantity=2)
    card = user("POST /api/me/card-tokens", **CARD)["card_token"]
    return user.buy(key, card, promotion_codes=codes)


def write_imported(deployment: Deployment) -> dict[str, str]:
    """Return the ids of ORDERS."""
    import_products(deployment, CATALOG)
    import_products(deployment, CATALOG_WITH_PATHS)
    with RestClient(deployment, "staff") as staff:
        staff("POST /api/auth/register", **staff.credentials, name="Zoë")
        address = f"--address={deployment.address('serve')}"
        deployment.run("-m", "dynamo_shop", "roles", staff.credentials["email"], "staff", address)
        staff.log_in()
        staff("PUT /api/admin/tax", rates=[{"country": ADDRESS["country"], "percent": "20"}])
        for code, fields in PROMOTIONS.items():
            staff(f"PUT /api/admin/promotions/{code.lower()}", name=code, code=code, **fields)
        orders = {key: buy_basket(staff, key, codes) for key, codes in ORDERS.items()}
        for order in orders.values():
            staff.ship(order)
        for product, stars in STARS.items():
            staff(f"PUT /api/products/{product}/review", stars=stars, title=product)
    return orders


def read_products(deployment: Deployment) -> dict[str, Any]:
    """Return each product that is on sale and its stock, by id."""
    shop = ShopClient(deployment)
    products = {each.product_id: each for each in shop.call("catalog", "ListProducts").products}
    return {
        stock.product_id: MessageToDict(products[stock.product_id]) | {"stock": stock.on_hand}
        for stock in shop.call("inventory", "GetAvailability", product_ids=[*products]).stocks
    }


def read_imported(deployment: Deployment, orders: dict[str, str]) -> dict[str, Any]:
    with RestClient(deployment, "staff") as staff:
        staff.log_in()
        found = {key: staff(f"GET /api/orders/{order}") for key, order in orders.items()}
        found["sales"] = staff("GET /api/admin/sales")
        found["reviews"] = staff(GROUP_REVIEWS)
        return found | staff("GET /api/admin/promotions") | {"products": read_products(deployment)}
