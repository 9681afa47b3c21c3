"""The alert rules under promtool, and in a real Prometheus that scrapes a real cluster."""

import json
import re
import signal
from pathlib import Path

import pytest
import yaml
from containers import Container, Engine, eventually
from deploy_files import MONITORING, Document, needs, read_dashboard_queries, run_tool
from orchestrators import Compose, client_of, until_members

pytestmark = needs("promtool")
needs_stack = needs("prometheus", "amtool", "prometheus-alertmanager", "docker-compose", "curl")[-1]

CASES = yaml.safe_load(Path(__file__).with_name("alert_cases.yml").read_text())
FIRING = 'group by (alertname, slo) (ALERTS{alertstate="firing"})'
WEBHOOK = """
import http.server, json

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        for alert in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"]:
            print(self.path, alert["status"], alert["annotations"]["summary"], flush=True)
        self.send_response(200)
        self.end_headers()

http.server.HTTPServer(("127.0.0.1", 5001), Handler).serve_forever()
"""
LOAD = """
import contextlib, sys, threading
from dynamo_client import DynamoError
from dynamo_client.sync import connect

with connect(sys.argv[1], reads="server") as db:
    for number in range(3000):
        with contextlib.suppress(DynamoError):
            db.table("cart").put(f"key {number}", number)
            db.table("cart").get(f"key {number}")
        threading.Event().wait(0.1)
"""


@needs_stack
def test_configurations_are_valid() -> None:
    run_tool("promtool", "check", "config", MONITORING / "prometheus.yml")
    plain = (MONITORING / "prometheus.yml").read_text()
    assert plain in (MONITORING.parent / "compose/secure/prometheus.yml").read_text()
    run_tool("amtool", "check-config", MONITORING / "alertmanager.yml")


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_exactly_the_expected_alerts_fire(case: Document, tmp_path: Path) -> None:
    inputs = []
    for series, values in {"up": f"1x{case['minutes']}", **case["series"]}.items():
        name, _, labels = series.rstrip("}").partition("{")
        instance = "" if "instance" in labels else 'instance="n1",'
        inputs.append({"series": f'{name}{{job="dynamo",{instance}{labels}}}', "values": values})
    expected = []
    for name, _, slo in (alert.partition(" ") for alert in case["firing"]):
        labels = f'alertname="{name}"' + (f',slo="{slo}"' if slo else "")
        expected.append({"labels": f"{{{labels}}}", "value": 1})
    check = {"expr": FIRING, "eval_time": f"{case['minutes']}m", "exp_samples": expected}
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}
    if "notice" in case:
        alert = {"alertname": case["firing"][0], "exp_alerts": [case["notice"]]}
        test["alert_rule_test"] = [{"eval_time": check["eval_time"], **alert}]
    file = tmp_path / "test.yml"
    file.write_text(yaml.safe_dump({"rule_files": [f"{MONITORING}/alerts.yml"], "tests": [test]}))
    run_tool("promtool", "test", "rules", file)


def start_monitor(site: Compose, service: str, *command: str) -> Container:
    """Start a service on its Compose mounts. Only its intervals are shortened."""
    mounts = {"/var/lib/data": site.engine.volume(service)}
    for target, source in site.mounts_of(site.model["services"][service]).items():
        if target.startswith("/etc/") and source.is_dir():
            mounts[target] = source
        elif source.is_file():
            mounts[target] = site.engine.root / source.name
            text = re.sub(r"_interval: \d+s", "_interval: 2s", source.read_text())
            mounts[target].write_text(text.replace("group_wait: 30s", "group_wait: 1s"))
    container = site.engine.create(service, mounts, directory="/var/lib/data")
    container.start([*command, f"--config.file=/etc/{service}/{service}.yml"])
    return container


async def query(prometheus: Container, expression: str) -> list[Document]:
    url = "http://127.0.0.1:9090/api/v1/query"
    status, out = await prometheus.run(
        "curl", "-fs", url, "--data-urlencode", f"query={expression}"
    )
    return [] if status else json.loads(out)["data"]["result"]


@needs_stack
async def test_dashboard_has_data_and_a_killed_node_is_reported(engine: Engine) -> None:
    site = Compose(engine, "compose.yml", "secure/compose.yml")
    await site.scale(3)
    await until_members(site, 3)
    client_of(site).start(["python", "-c", LOAD, site.seeds])
    prometheus = start_monitor(site, "prometheus", "prometheus", "--storage.tsdb.path=.")
    alertmanager = start_monitor(
        site,
        "alertmanager",
        "prometheus-alertmanager",
        "--storage.path=.",
        "--cluster.listen-address=",
    )
    notices: list[str] = []
    alertmanager.start(["python", "-c", WEBHOOK], notices)

    async def has_data(expression: str) -> bool:
        samples = await query(prometheus, expression)
        return any(sample["value"][1] != "NaN" for sample in samples)

    variables = {"$namespace": ".*", "$job": "dynamo", "$__rate_interval": "1m"}
    for expression in read_dashboard_queries():
        if "dynamo_region_" in expression:
            continue  # This cluster has no regions; test_regions_on_processes.py scrapes these.
        for variable, value in variables.items():
            expression = expression.replace(variable, value)
        await eventually(lambda e=expression: has_data(e), expression)
    assert await query(prometheus, FIRING) == []

    async def was_sent(notice: str) -> bool:
        return notice in notices

    await engine.remove("n2", signal.SIGKILL)
    down = "/ticket firing n2:7600 cannot be scraped"
    await eventually(lambda: was_sent(down), down)
    assert not await query(prometheus, 'ALERTS{alertname="DynamoQuorumAtRisk"}')

    await engine.remove("n3", signal.SIGKILL)
    page = "/page firing Several nodes of dynamo are down or rebuilding"
    await eventually(lambda: was_sent(page), page)
    assert await query(prometheus, 'ALERTS{alertname=~".*BurnFast",slo="availability"}')

    site.start("n2")
    site.start("n3")
    await eventually(lambda: has_data('absent(ALERTS{alertname=~".*(Down|Risk)"})'), "recovery")
