"""The chart and the alerts agree with the shop's services and metrics."""

import re

from deploy_files import CHART, ROOT, read_alerts, read_shop_facts

from dynamo_shop.gateway.routes import load_routes
from dynamo_shop.gateway.storefront.pages import PAGES
from dynamo_shop.runtime.hosting.metrics import BUCKETS_S
from dynamo_shop.security.declarations import ALL_SERVICES

SOURCE = "".join(file.read_text() for file in (ROOT / "services/dynamo_shop").rglob("*.py"))
ALERTS = "".join(rule["expr"] for rule in read_alerts() if rule.get("alert", "").startswith("Shop"))


def test_chart_knows_the_services() -> None:
    services = [each for each in ALL_SERVICES if each.name != "provider"]
    vault_callers = [each.name for each in services if "vault" in (*each.needs, *each.uses)]
    assert read_shop_facts() == {
        "withTables": sorted(each.name for each in services if each.tables),
        "withoutTables": sorted(each.name for each in services if not each.tables),
        "vaultCallers": sorted(["gateway", *vault_callers]),
        "longPolls": sorted(re.findall(r"@poll_rpc\s+async def (\w+)", SOURCE)),
    }


def test_every_shop_metric_and_bucket_exists() -> None:
    queries = ALERTS + "".join(file.read_text() for file in (CHART / "templates/shop").iterdir())
    names = set(re.findall(r"\b(shop_\w+?)(?:_count|_bucket)?\b", queries))
    assert len(names) >= 3
    assert [name for name in names if f'"{name}"' not in SOURCE] == []
    assert {float(bound) for bound in re.findall(r'le="([\d.]+)"', queries)} <= set(BUCKETS_S)


def test_checkout_alert_names_existing_routes() -> None:
    (methods,) = set(re.findall(r'method=~"(POST .*?)"', ALERTS))
    assert set(methods.split("|")) <= {each.line for each in (*PAGES, *load_routes())}
