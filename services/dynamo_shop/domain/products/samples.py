"""The sample products that `dynamo-shop up` adds."""

import json
from collections.abc import Iterable
from importlib.resources import files
from typing import Any

from dynamo_protos.shop.catalog_pb2 import Product


def read_sample_products() -> list[dict[str, Any]]:
    """Return them in Online Boutique's format."""
    text = files("dynamo_shop").joinpath("data/products.json").read_text(encoding="utf-8")
    return list(json.loads(text)["products"])


def select_samples(products: Iterable[Product]) -> list[str]:
    """Return the ids of the samples among these products. One that staff have renamed is theirs."""
    names = {each["id"]: each["name"] for each in read_sample_products()}
    return [each.product_id for each in products if each.name == names.get(each.product_id)]
