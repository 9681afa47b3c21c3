"""The console in headless Chromium, against `dynamo-node up`."""

import asyncio
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from drivers.browser import open_browser
from drivers.ddb_clients import build_key_schema, build_types, create_client
from processes.cluster_process import ClusterProcess, until
from selenium.common import WebDriverException
from selenium.webdriver import ActionChains, Chrome
from selenium.webdriver.common.by import By
from selenium.webdriver.support.select import Select

from dynamo_client import Tls, connect
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node.api.console.views.rendering import PAGES

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long, pytest.mark.external]

MARKUP = "<img src=x onerror=\"document.title='injected'\">"
COUNT_CLIPPED = (
    "return [...document.querySelectorAll('.scroll')]"
    ".filter(each => each.scrollWidth > each.clientWidth).length"
)
TIMEOUTS = {"timeout_ms": 20_000, "connect_timeout_ms": 20_000}


@pytest.fixture
def browser() -> Iterator[Chrome]:
    with open_browser() as browser:
        browser.set_window_size(1280, 1000)
        yield browser


def read_text(browser: Chrome, selector: str) -> str:
    """Return an element's visible text; empty if it is hidden or the page is loading."""
    script = (
        "const e = document.querySelector(arguments[0]); return !e || e.hidden ? '' : e.innerText"
    )
    try:
        return browser.execute_script(script, selector)
    except WebDriverException:
        return ""


async def wait_for(browser: Chrome, selector: str, pattern: str) -> None:
    await until(lambda: re.search(pattern, read_text(browser, selector)), pattern, 60)


async def find_url(cluster: ClusterProcess) -> str:
    await until(lambda: "Ctrl-C" in cluster.up.all_output(), "the banner")
    return re.findall(r"https?://\S+/console", "\n".join(cluster.up.out))[0]


async def test_an_open_page_follows_nodes_that_die_and_return(
    browser: Chrome, tmp_path: Path
) -> None:
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        browser.get(await find_url(cluster))
        browser.execute_script("window.wasNotReloaded = true")
        await wait_for(browser, "#tiles", "3 / 3")
        cluster.kill("n3")
        await wait_for(browser, "#health", r"(?s)n3 at \S+ is down.*Start n3")
        cluster.kill("n2")
        await wait_for(browser, "#verdict", "Critical")
        await wait_for(browser, "#health", "No quorum for reads and writes")
        await cluster.run_by_hand("n2", "n3")
        await wait_for(browser, "#tiles", "3 / 3")
        assert browser.get_log("browser") == []

        cluster.kill("n1")
        await wait_for(browser, "#offline", r"(?s)n1 does not respond.*n2")
        await cluster.run_by_hand("n1")
        await wait_for(browser, "#offline", "^$")
        assert browser.execute_script("return window.wasNotReloaded")


async def test_browsing_a_busy_cluster(browser: Chrome, tmp_path: Path) -> None:
    async with (
        ClusterProcess(tmp_path / "data") as cluster,
        connect(cluster.seeds, **TIMEOUTS) as db,
    ):
        url = await find_url(cluster)
        await asyncio.gather(*(db.table("session").put(f"k{at}", at) for at in range(20)))
        for at in range(400):
            await db.table("session").put(f"k{at % 20}", at, w=3)
        for value in (MARKUP, "second"):
            await db.table("cart").put(MARKUP, value, w=3)

        browser.get(url)
        await until(lambda: "No requests yet" not in read_text(browser, "#rates"), "a chart")
        ActionChains(browser).move_to_element(browser.find_element(By.ID, "rates")).perform()
        await wait_for(browser, "#rates output", r"\d+ s ago")

        browser.find_element(By.LINK_TEXT, "Keys").click()
        await wait_for(browser, "main", "Choose a table")
        Select(browser.find_element(By.NAME, "table")).select_by_visible_text("cart")
        browser.find_element(By.NAME, "key").send_keys(MARKUP + "\n")
        await wait_for(browser, "#item", "2 siblings")
        assert read_text(browser, "#item h2").startswith(MARKUP)
        assert not browser.find_elements(By.CSS_SELECTOR, "main img")

        browser.find_element(By.LINK_TEXT, "Quorums").click()
        await wait_for(browser, "#forecast", r"R \+ W > N")

        browser.set_window_size(1200, 1000)
        for name in PAGES:
            browser.get(url if name == "overview" else f"{url}/{name}?table=cart")
            assert browser.execute_script(COUNT_CLIPPED) == 0, name

        phone = {"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": False}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
        for name in PAGES:
            browser.get(url if name == "overview" else f"{url}/{name}?table=cart")
            assert browser.execute_script("return document.documentElement.scrollWidth") == 360
        assert browser.get_log("browser") == []  # includes violations of the CSP

        browser.get(url.replace("127.0.0.1", "rebound.test"))
        assert "not known as rebound.test" in read_text(browser, "h1")


def create_orders(seeds: str) -> None:
    with ThreadedGateway(seeds, **TIMEOUTS) as gateway:
        client = create_client(gateway.endpoint)
        index = {"IndexName": "by-status", "KeySchema": build_key_schema("status")}
        client.create_table(
            TableName="orders",
            KeySchema=build_key_schema("customer", "number"),
            AttributeDefinitions=build_types(customer="S", number="N", status="S"),
            GlobalSecondaryIndexes=[{**index, "Projection": {"ProjectionType": "ALL"}}],
            BillingMode="PAY_PER_REQUEST",
        )
        item = {"customer": {"S": MARKUP}, "number": {"N": "17"}, "status": {"S": "paid"}}
        client.put_item(TableName="orders", Item=item)


async def test_browsing_a_dynamodb_table(browser: Chrome, tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data", 1) as cluster:
        url = await find_url(cluster)
        browser.get(f"{url}/tables")
        await asyncio.to_thread(create_orders, cluster.seeds)
        await wait_for(browser, "#definitions", "by-status on")
        assert "tx" not in read_text(browser, "#tables")
        browser.get(f"{url}/keys?table=orders")
        await wait_for(browser, "#items", "paid")
        Select(browser.find_element(By.NAME, "index")).select_by_visible_text("by-status")
        browser.find_element(By.NAME, "key").send_keys("paid\n")
        await wait_for(browser, "#items h2", "in the index by-status")
        browser.find_element(By.LINK_TEXT, "17").click()
        await wait_for(browser, "#item pre", '"number": {"N": "17"}')
        assert not browser.find_elements(By.CSS_SELECTOR, "main img")

        phone = {"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": False}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
        for page in (browser.current_url, f"{url}/tables", f"{url}/keys?table=orders"):
            browser.get(page)
            assert browser.execute_script("return document.documentElement.scrollWidth") == 360
        Select(browser.find_element(By.NAME, "table")).select_by_visible_text("cart")
        assert not browser.find_elements(By.NAME, "index")
        assert browser.get_log("browser") == []


async def test_signing_in_to_a_secure_cluster(browser: Chrome, tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data", 1, "--secure") as cluster:
        certificates = cluster.data / "certs"
        tls = Tls(certificates / "ca.crt", certificates / "client.root.crt")
        async with connect(cluster.seeds, tls=tls, **TIMEOUTS) as db:
            await db.security.create_user("ann")
            key = await db.security.create_key("ann")
        # Selenium blocks the loop, so a connection would not survive these steps.
        browser.get(f"{await find_url(cluster)}/ring")
        browser.find_element(By.NAME, "access_key").send_keys("wrong\n")
        await wait_for(browser, "[role=alert]", ".")
        browser.get(browser.current_url)
        assert read_text(browser, "h1") == "Sign in"
        browser.find_element(By.NAME, "access_key").send_keys(f"{key.reveal()}\n")
        await wait_for(browser, "aside footer", "User ann")
        assert read_text(browser, "h1") == "Ring"
        async with connect(cluster.seeds, tls=tls, **TIMEOUTS) as db:
            await db.security.revoke_key(key)
        await wait_for(browser, "h1", "Sign in")
