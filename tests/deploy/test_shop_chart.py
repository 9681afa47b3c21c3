"""The shop's objects in the chart, and its rollout gate under promtool."""

import re
from pathlib import Path

import kubernetes_validate
import pytest
import yaml
from chart_values import PLAIN, PLAINTEXT, SCHEDULE, SECURE
from deploy_files import DEPLOY, Document, needs, read_shop_facts, render_chart, run_tool
from typer.main import get_command

from dynamo_shop.cli.commands import app
from dynamo_shop.cli.options import parse_peers
from dynamo_shop.security.declarations import ALL_SERVICES

pytestmark = needs("helm", "promtool")

CUSTOM_KINDS = ("PodMonitor", "Rollout", "AnalysisTemplate", "ScaledObject")
PLAIN_SHOP = PLAINTEXT | {"shop": PLAIN}


def render(base: Document = SECURE, **shop: object) -> dict[tuple[str, str], Document]:
    return render_chart(base | {"shop": base["shop"] | shop})


def select(objects: dict[tuple[str, str], Document], kind: str) -> dict[str, Document]:
    """Return the specs of the shop's objects of one kind, by workload."""
    return {
        name.removeprefix("dynamo-shop-"): each["spec"]
        for (found, name), each in objects.items()
        if found == kind and name.startswith("dynamo-shop-")
    }


def parse_command(spec: Document) -> Document:
    """Return the options as the real command line parser reads them."""
    _, *words = spec["template"]["spec"]["containers"][0]["command"]
    name, *words = [word for word in words if not word.startswith("--credentials=")]
    options = get_command(app).commands[name].make_context(name, words).params
    return options | {"names": list(options.get("names") or [name])}


def test_the_shop_is_off_by_default_and_leaves_the_store_unchanged() -> None:
    store, both = render_chart(PLAINTEXT), render(PLAIN_SHOP, imageTag="next")
    assert not [name for _, name in store if "shop" in name]
    assert store.items() <= both.items()
    assert render_chart(PLAINTEXT | {"shop": None}) == store  # `--reuse-values` of an old release
    assert re.search(r"^ARG EXTRAS=.*\bshop\b", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE)


def test_stripe_is_on_in_every_pod_and_only_payment_has_its_secrets() -> None:
    objects = render(provider="", stripe={"publishableKey": "pk_test_x", "secretName": "stripe"})
    for key, spec in select(objects, "Deployment").items():
        kubernetes_validate.validate(
            objects["Deployment", f"dynamo-shop-{key}"], "1.35", strict=True
        )
        pod, is_payment = spec["template"]["spec"], "payment" in parse_command(spec)["names"]
        variables = {each["name"]: each["value"] for each in pod["containers"][0]["env"]}
        assert variables["DYNAMO_STRIPE_PUBLISHABLE_KEY"] == "pk_test_x"
        assert ("DYNAMO_STRIPE_SECRET_KEY_FILE" in variables) == is_payment
        assert any(each["name"] == "stripe" for each in pod["volumes"]) == is_payment


@pytest.mark.parametrize("base", [PLAIN_SHOP, SECURE], ids=["plain", "secure"])
def test_objects_are_valid_and_every_peer_is_served(base: Document) -> None:
    objects = render(base)
    for (kind, _), each in objects.items():
        if kind not in CUSTOM_KINDS:
            kubernetes_validate.validate(each, "1.35", strict=True)
    workloads, services = select(objects, "Deployment"), select(objects, "Service")
    commands = {key: parse_command(spec) for key, spec in workloads.items()}
    served = {"provider": PLAIN["provider"], "smtp": PLAIN["smtp"]}
    for key, options in commands.items():
        labels = workloads[key]["template"]["metadata"]["labels"]
        assert services[key]["selector"] == labels
        assert select(objects, "PodDisruptionBudget")[key]["selector"]["matchLabels"] == labels
        assert services[key]["ports"][0]["port"] == options["port"]
        assert (services[key].get("clusterIP") == "None") is (key != "gateway")
        address = f"dynamo-shop-{key}.shop.svc.cluster.local:{options['port']}"
        served |= dict.fromkeys(options["names"], address)
    for key, options in commands.items():
        peers = parse_peers(options.get("peer"))
        assert peers.items() <= served.items()
        if key != "vault":
            reachable = {*peers, *options["names"], "provider"}
            assert reachable >= {each.name for each in ALL_SERVICES}


def test_each_pod_gets_only_its_own_credentials() -> None:
    for spec in select(render(), "Deployment").values():
        names, volumes = parse_command(spec)["names"], spec["template"]["spec"]["volumes"]
        (sources,) = (each["projected"]["sources"] for each in volumes if "projected" in each)
        expected = {"tls/ca.crt"}
        for name in names:
            expected |= {f"tls/node.{name}.crt", f"tls/node.{name}.key"}
            if name in read_shop_facts()["withTables"]:
                expected |= {"store/ca.crt", f"store/{name}.key"}
        assert {item["path"] for each in sources for item in each["secret"]["items"]} == expected
        assert any("secret" in each for each in volumes) is (names == ["vault"])


def test_only_its_callers_reach_the_vault() -> None:
    policies = select(render(), "NetworkPolicy")
    callers = [
        each["podSelector"]["matchLabels"] for each in policies["vault"]["ingress"][0]["from"]
    ]
    keys = {labels["app.kubernetes.io/component"] for labels in callers}
    assert keys == {"gateway", "accounts", "purchases", "office"}
    assert [key for key, spec in policies.items() if not spec["ingress"][0]["from"]] == ["gateway"]


def test_both_autoscalers_have_the_same_targets() -> None:
    objects = render()
    hpa = select(objects, "HorizontalPodAutoscaler")["gateway"]
    cpu, memory, requests = hpa["metrics"]
    assert "replicas" not in select(objects, "Deployment")["gateway"]
    assert [each["resource"]["target"]["averageUtilization"] for each in (cpu, memory)] == [70, 80]
    assert requests["pods"]["target"]["averageValue"] == "1000"

    scaling = {"mode": "keda", "schedules": [SCHEDULE]}
    objects = render(autoscaling=scaling, rollout={"strategy": "canary"})
    keda = select(objects, "ScaledObject")["gateway"]
    cpu, memory, requests, cron = (each["metadata"] for each in keda["triggers"])
    assert (cpu["value"], memory["value"], requests["threshold"]) == ("70", "80", "1000")
    assert cron["desiredReplicas"] == "10"
    assert keda["advanced"]["horizontalPodAutoscalerConfig"]["behavior"] == hpa["behavior"]
    assert (keda["scaleTargetRef"]["kind"], keda["scaleTargetRef"]["name"]) in objects
    assert not select(objects, "HorizontalPodAutoscaler")


def test_every_rollout_step_has_the_gate() -> None:
    canaries = select(render(rollout={"strategy": "canary"}), "Rollout")
    objects = render(rollout={"strategy": "blueGreen"})
    for key, spec in select(objects, "Rollout").items():
        switch, steps = spec["strategy"]["blueGreen"], canaries[key]["strategy"]["canary"]["steps"]
        gate = switch["postPromotionAnalysis"]
        assert [step["setWeight"] for step in steps[::2]] == [10, 50, 100]
        assert steps[1::2] == [{"analysis": gate}] * 3
        assert ("Service", switch["activeService"]) in objects
        template = objects["AnalysisTemplate", gate["templates"][0]["templateName"]]["spec"]
        assert [arg["name"] for arg in template["args"]] == [arg["name"] for arg in gate["args"]]


@pytest.mark.parametrize(
    ("calls", "verdicts"),
    [
        ([("new", "Get", "OK", 600, 600), ("old", "Get", "INTERNAL", 600, 0)], ("pass", "pass")),
        ([("new", "Get", "OK", 600, 600), ("new", "Get", "INTERNAL", 30, 30)], ("fail", "pass")),
        ([("new", "Get", "500", 60, 60), ("old", "Get", "200", 60_000, 60_000)], ("fail", "pass")),
        ([("new", "Get", "NOT_FOUND", 600, 500)], ("pass", "fail")),
        ([("new", "Get", "OK", 60, 60), ("new", "ReadGroup", "OK", 60, 0)], ("pass", "pass")),
        ([("new", "Get", "OK", 0, 0), ("old", "Get", "OK", 600, 600)], ("pause", "pause")),
    ],
    ids=["good", "errors", "errors of a small canary", "slow", "long polls", "no traffic"],
)
def test_gate_judges_only_the_new_pods(calls, verdicts, tmp_path: Path) -> None:
    """A call is (version, method, code, calls per scrape, those within 500 ms)."""
    series, checks = [], []
    for version, method, code, count, fast in calls:
        labels = f'namespace="shop",workload="w",rollout_hash="{version}",code="{code}"'
        labels += f',method="/shop.v1.Service/{method}"'
        series += [
            {"series": f"shop_call_seconds_count{{{labels}}}", "values": f"0+{count}x20"},
            {"series": f'shop_call_seconds_bucket{{{labels},le="0.5"}}', "values": f"0+{fast}x20"},
        ]
    gate = render(rollout={"strategy": "canary"})["AnalysisTemplate", "dynamo-shop"]["spec"]
    for metric, verdict in zip(gate["metrics"], verdicts, strict=True):
        query = metric["provider"]["prometheus"]["query"]
        query = query.replace("{{args.workload}}", "w").replace("{{args.hash}}", "new")
        for condition, meaning in (("successCondition", "pass"), ("failureCondition", "fail")):
            comparison = metric[condition].removeprefix("len(result) > 0 && result[0]")
            expected = [{"labels": "{}", "value": 1}] if verdict == meaning else []
            expression = f"count(({query}) {comparison})"
            checks.append({"expr": expression, "eval_time": "4m", "exp_samples": expected})
    test = {"interval": "15s", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"tests": [test]}))
    run_tool("promtool", "test", "rules", tmp_path / "test.yml")


@pytest.mark.parametrize(
    ("shop", "problem"),
    [
        ({"provider": ""}, "needs shop.provider"),
        ({"vaultKeySecretName": ""}, "needs shop.vaultKeySecretName"),
        ({"credentials": {"tlsSecretName": "tls"}}, "both of shop.credentials"),
        ({"workloads": {"more": {"services": ["cart"]}}}, "cart is in two"),
        ({"workloads": {"more": {"services": ["kart"]}}}, "unknown service kart"),
        ({"workloads": {"office": {"services": ["seller"]}}}, "is in none"),
        ({"workloads": {"vault": {"services": ["cart"]}}}, "except gateway and vault"),
        ({"minReplicas": 21}, "above maxReplicas"),
        ({"autoscaling": {"schedules": [SCHEDULE]}}, "need mode: keda"),
        ({"rollout": {"strategy": "canary"}}, "need podMonitor.enabled"),
    ],
)
def test_chart_rejects_bad_shop_values(shop: Document, problem: str) -> None:
    with pytest.raises(AssertionError, match=problem):
        render(PLAIN_SHOP, **shop)


def test_the_shop_trusts_the_network_only_if_tls_is_disabled() -> None:
    for base in (PLAIN_SHOP, SECURE):
        for spec in select(render(base), "Deployment").values():
            names = {each["name"] for each in spec["template"]["spec"]["containers"][0]["env"]}
            assert ("DYNAMO_SHOP_ALLOW_UNAUTHENTICATED" in names) == (base is PLAIN_SHOP)
    with pytest.raises(AssertionError, match=r"both of shop\.credentials"):
        render({"shop": PLAIN})
