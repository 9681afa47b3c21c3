"""Input, training, storage and evaluation of `dynamo-shop learn`."""

import gzip
from collections import Counter
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest
from shop.store import FAILURE, MemoryStore
from typer.testing import CliRunner

from dynamo_client import OutcomeUnknown
from dynamo_shop.cli.commands import app
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.purchases import DAY_MS, Purchase
from dynamo_shop.services.recommendation.learning import similar_products, train
from dynamo_shop.services.recommendation.models import BATCH, VERSIONS_MAX, ModelStore
from dynamo_shop.tools.batch.hit_rates import BASELINE, measure_hit_rates
from dynamo_shop.tools.batch.invoices import DATE, QUANTITY, Invoices, read_invoices

SAMPLE = Path(str(files("dynamo_bench") / "data/online_retail_20000.csv.gz"))
CSV = """InvoiceNo,StockCode,Quantity
1,mug,6
1,pot,1
1,mug,1
2,pot,1
2,mug,1
C3,lid,1
4,not sold so,1
"""


def buy(products: str, user_id: str = "", day: int = 1) -> Purchase:
    return Purchase(Counter(products.split()), user_id, day * DAY_MS)


def test_invoices_of_a_file_are_baskets(tmp_path: Path) -> None:
    plain, gzipped = tmp_path / "a.csv", tmp_path / "a.csv.gz"
    plain.write_text(CSV)
    gzipped.write_bytes(gzip.compress(CSV.encode()))
    for file in (plain, gzipped):
        baskets = [each.units for each in read_invoices(file).purchases]
        assert baskets == [{"mug": 7, "pot": 1}, {"mug": 1, "pot": 1}]
    plain.write_text("a,b\n1,2\n")
    with pytest.raises(InvalidArgument, match="header with InvoiceNo,StockCode"):
        read_invoices(plain)


def test_a_spreadsheets_file_is_read(tmp_path: Path) -> None:
    """It has Latin-1, and a row that ends early."""
    file = tmp_path / "a.csv"
    file.write_bytes(b"InvoiceNo,StockCode,Price\n1,mug,\xa33\n2\n")
    with pytest.raises(InvalidArgument, match=r"line 2.*--encoding"):
        read_invoices(file)
    assert read_invoices(file, encoding="latin-1").purchases == [Purchase({"mug": 1})]


def test_dates_and_customers_in_local_notation(tmp_path: Path) -> None:
    file = tmp_path / "a.csv"
    file.write_text(
        "InvoiceNo;StockCode;InvoiceDate;CustomerID\n1;mug;02/01/1970;17850,0\n2;mug;13/01/1970;NA\n"
    )
    assert read_invoices(file, [DATE]).purchases == [buy("mug", "17850", 1), buy("mug", "", 12)]


@pytest.mark.parametrize("column", [DATE, QUANTITY])
def test_damaged_cells_fail_only_if_their_column_is_needed(tmp_path: Path, column: str) -> None:
    file = tmp_path / "a.csv"
    file.write_text(f"InvoiceNo,StockCode,{column}\n1,mug,soon\n")
    assert read_invoices(file).purchases == [Purchase({"mug": 1})]
    with pytest.raises(InvalidArgument, match=f"2.*{column}.*soon"):
        read_invoices(file, [column])


def test_truncated_gzip_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "a.csv.gz"
    file.write_bytes(gzip.compress(CSV.encode())[:-12])
    with pytest.raises(InvalidArgument, match="is damaged"):
        read_invoices(file)


def test_basket_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo_shop.tools.batch.invoices.BASKETS_MAX", 1)
    file = tmp_path / "a.csv"
    file.write_text(CSV)
    assert len(read_invoices(file).purchases) == 1


def test_products_with_the_same_rare_words_are_similar() -> None:
    texts = {
        "a": "red spotty mug",
        "b": "blue spotty mug",
        "c": "red lantern",
        "d": "the doormat",
    }
    assert dict(similar_products(texts)) == {"a": ["b", "c"], "b": ["a"], "c": ["a"]}
    assert not list(similar_products({"a": "the"})) + list(similar_products({}))


def test_users_get_what_similar_users_bought() -> None:
    purchases = [buy("mug", "ann"), buy("mug pot", "bob"), buy("hat scarf", "cy"), buy("mug lid")]
    assert train(purchases, {}).personal == {"ann": ["mug", "pot"], "bob": ["mug"]}


def test_top_sellers_are_recent() -> None:
    assert train([buy("old"), buy("old"), buy("new", day=99)], {}).top_sellers == ["new", "old"]


def test_later_purchases_do_not_change_a_point_in_time_model() -> None:
    earlier = [buy("mug pot", "ann"), buy("mug pot", "bob")]
    later = [buy("mug hat", user_id, day=2) for user_id in ("ann", "cy", "di")]
    assert train([*later, *earlier], {}, 2 * DAY_MS) == train(earlier, {}, 2 * DAY_MS)
    assert train([*later, *earlier], {}).neighbors["mug"].related == ["hat", "pot"]


def test_learning_is_independent_of_basket_order() -> None:
    purchases = [buy(f"p{n % 3} q{n % 4} bag", f"u{n % 7}") for n in range(30)]
    assert len(train(purchases, {}).neighbors) == 8
    assert train(purchases[::-1], {}) == train(purchases, {})
    assert not train([], {}).neighbors


async def test_failed_model_writes_are_retried() -> None:
    store: Any = MemoryStore()
    related, writes = store.table("shop_related"), Counter[str]()
    put = related.batch_put

    async def fail_once(batch: list[Any], **_: Any) -> list[Any]:
        writes.update(write.key for write in batch)
        lost = [write.key.endswith("3") and writes[write.key] == 1 for write in batch]
        await put([write for write, is_lost in zip(batch, lost, strict=True) if not is_lost])
        return [OutcomeUnknown(FAILURE, "a write") if is_lost else b"" for is_lost in lost]

    related.batch_put = fail_once
    pairs = [buy(f"a{number} b{number}") for number in range(BATCH)]
    stored = await ModelStore(store).publish(train([*pairs, *pairs], {}), 0)
    assert (stored.baskets, stored.products, len(related.items)) == (2 * BATCH,) * 3
    assert ((await related.get("a3")).value, writes["a7"], writes["a3"]) == (["b3"], 1, 2)


async def test_old_model_versions_are_deleted() -> None:
    store: Any = MemoryStore()
    models, model = ModelStore(store), train([buy("mug pot")] * 2, {})
    versions = [(await models.publish(model, ms)).version for ms in range(VERSIONS_MAX + 1)]
    listed = [each.version for each in (await models.list_versions(1000)).versions]
    assert listed == versions[:0:-1]
    assert {version.decode() for _, version in store.dump()["shop_model"]} == set(listed)


def test_evaluation_cannot_see_later_invoices() -> None:
    purchases = [buy("a b", "ann")] * 2 + [buy("x y", "ann", day=2)] * 50
    names = [dict.fromkeys(each.units, "same words") for each in purchases]
    rates = measure_hit_rates(Invoices(purchases, names), 2 * DAY_MS)
    assert (rates.trained, rates.tested, rates.hits.total()) == (2, 50, 0)
    with pytest.raises(InvalidArgument, match="before the split"):
        measure_hit_rates(Invoices([], []))


@pytest.mark.slow
def test_methods_beat_popularity_on_real_invoices() -> None:
    hits = measure_hit_rates(read_invoices(SAMPLE, [DATE])).hits
    assert min(hits["item"], hits["content"], hits["blend"]) > hits[BASELINE] > 0
    result = CliRunner().invoke(app, ["learn", str(SAMPLE), "--evaluate", "--until", "2010-12-03"])
    assert "before 2010-12-03" in result.stdout
    assert CliRunner().invoke(app, ["learn", "--evaluate"]).exit_code == 2
