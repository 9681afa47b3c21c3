"""A condition such as `Men > Sale` matches within one of a product's paths."""

from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from shop.budget import metered_shop
from shop.catalog import product
from timing.virtual_loop import passing, run_virtually

from dynamo_shop.domain.products.categories import (
    drop_paths,
    fold_category,
    format_categories,
    meets_condition,
    split_categories,
)
from dynamo_shop.services.catalog.logic import check_product
from dynamo_shop.services.catalog.messages import from_proto
from dynamo_shop.services.hipstershop.translated import to_demo_product
from dynamo_shop.tools.importer.cells import parse_categories
from dynamo_shop.tools.importer.platforms import magento

IS_MENS_SALE = {
    "Men > Watches, Women > Sale": False,
    "Women > Sale, Men > Watches": False,
    "Women > Sale, Men > Sale, Men > Watches": True,
    "Men > Shoes > Sale, Women > Shoes": True,
    "Men > Watches, Sale": True,
    "Men, Watches, Women, Sale": True,
    "Men > Watches": False,
}


@pytest.mark.parametrize(("text", "expected"), IS_MENS_SALE.items())
def test_the_levels_of_a_condition_are_in_one_path(text: str, expected: bool) -> None:
    categories = {*map(fold_category, split_categories(text))}
    assert meets_condition(categories, "men > sale") == expected


NAMES = ["Men", "Sale", "Watches", "Women", "Men > Watches", "Women > Sale", "Sale > Watches"]


@example(NAMES[:6], "Men > Sale")
@given(st.lists(st.sampled_from(NAMES), unique=True), st.sampled_from([*NAMES, "Men > Sale"]))
def test_stored_names_keep_no_categories_apart(names: list[str], condition: str) -> None:
    """Release 0.9.0 stored only names, and this is its rule."""
    expected = condition in names or {*condition.split(" > ")} <= {*names}
    assert meets_condition({*map(fold_category, names)}, fold_category(condition)) == expected
    assert drop_paths(names) == names
    assert split_categories(format_categories(names)) == names


def test_magento_keeps_its_paths() -> None:
    text = magento.split_categories("Root/Men/Watches,Root/Women/Sale")
    assert split_categories(text) == split_categories("Men > Watches, Women > Sale")


@given(
    st.lists(
        st.lists(st.sampled_from(["A", "B", "C", "d", "e\\, f"]), min_size=1, max_size=3),
        max_size=4,
    )
)
def test_a_product_keeps_its_categories_through_an_editor(paths: list[list[str]]) -> None:
    categories = split_categories(", ".join(map(" > ".join, paths)))
    assert split_categories(format_categories(categories)) == categories
    assert drop_paths(categories) == split_categories(", ".join(map(", ".join, paths)))


@pytest.mark.parametrize(
    "text", ["Men > Tops", ", ".join(f"Men > Line {number}" for number in range(29))]
)
def test_a_later_path_stays_apart_from_the_first(text: str) -> None:
    reopened = format_categories(split_categories(text))
    assert reopened == text
    categories = split_categories(f"{reopened}, Women > Sale")
    check_product(from_proto(product("shirt", "Shirt", categories=categories)))
    assert not meets_condition({*map(fold_category, categories)}, "men > sale")


def test_a_path_in_two_spellings_is_exported_once() -> None:
    categories = parse_categories("Men > Watches, Women > Sale, men > watches")
    assert format_categories(categories) == "men > watches, women > sale"


def test_the_boutique_api_lists_no_path_as_a_category() -> None:
    watch = product("watch", "Watch", categories=split_categories("Men > Watches, Women > Sale"))
    assert to_demo_product(watch).categories == ["Men", "Watches", "Women", "Sale"]


@pytest.mark.slow
def test_search_agrees_and_lists_no_path_as_a_category(tmp_path: Path) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            products = [
                product(f"p{at}", text, categories=split_categories(text))
                for at, text in enumerate(IS_MENS_SALE)
            ]
            await shop.call("catalog.BatchPutProducts", products=products)
            await passing(10)
            found = await shop.call("search.Search", categories=["Men > Sale"])
            names = {hit.product.name for hit in found.hits}
            assert {text: text in names for text in IS_MENS_SALE} == IS_MENS_SALE
            assert not [each for each in found.categories if ">" in each.value]

    run_virtually(run())
