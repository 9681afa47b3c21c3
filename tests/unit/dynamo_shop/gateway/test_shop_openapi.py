"""schemathesis over every operation of /openapi.json, against a real HTTP server."""

import asyncio
from pathlib import Path
from typing import Any

import httpx
import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from schemathesis import GenerationMode
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi import checks
from shop.gateway import ADDRESS, running_gateway

from dynamo_shop.gateway.server import ListenOptions, listen

pytestmark = pytest.mark.slow


def has_no_fault(context: Any, response: Any, case: Any) -> None:
    """Allow two deliberate 503s: the fuzzer turns features off, and no index is built here."""
    if response.status_code != 503 or response.json()["error"]["reason"] not in UNAVAILABLE:
        not_a_server_error(context, response, case)


UNAVAILABLE = ("DEGRADED", "INDEXING")
CHECKS = (
    has_no_fault,
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_schema_conformance,
    checks.negative_data_rejection,
)
ENDS_THE_SESSION = "/api/auth/logout"


def fuzz(
    url: str, headers: dict[str, str], known: dict[str, str], modes: list[Any], n: int
) -> None:
    """Send `n` requests per operation and mode, and again with the `known` ids in their paths."""
    schema = schemathesis.openapi.from_dict(httpx.get(f"{url}/openapi.json").json())
    schema.validate()
    operations = [result.ok() for result in schema.get_all_operations()]
    assert len(operations) > 30
    failures: dict[str, BaseException] = {}

    def check(operation: Any, mode: Any) -> None:
        @settings(
            max_examples=n,
            deadline=None,
            database=None,
            derandomize=True,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @given(case=operation.as_strategy(generation_mode=mode))
        def send(case: Any) -> None:
            sent = {} if operation.path == ENDS_THE_SESSION else headers
            case.call_and_validate(url, headers=sent, checks=CHECKS, timeout=60)
            if ids := {name: id for name, id in known.items() if name in case.path_parameters}:
                case.path_parameters |= ids
                case.call_and_validate(url, headers=sent, checks=CHECKS[:-1], timeout=60)

        send()

    for operation in operations:
        has_input = len(operation.body) or len(operation.query)
        for mode in modes if has_input else modes[:1]:
            try:
                check(operation, mode)
            except (Exception, BaseExceptionGroup) as error:
                failures[f"{operation.label} ({mode.value})"] = error
    if failures:
        raise BaseExceptionGroup(", ".join(failures), list(failures.values()))


@pytest.mark.parametrize(
    ("modes", "examples"),
    [
        pytest.param([GenerationMode.POSITIVE], 1, id="short"),
        pytest.param(list(GenerationMode), 10, id="long", marks=pytest.mark.long),
    ],
)
async def test_api_conforms_to_its_schema(tmp_path: Path, modes: list[Any], examples: int) -> None:
    unlimited = dict.fromkeys(("rate_limit", "sign_in_limit"), "1000000/second")
    async with (
        running_gateway(tmp_path, **unlimited) as web,
        listen(web.gateway, ListenOptions()) as port,
    ):
        await web.stock("mug")
        sam = await web.sign_up("sam", "staff", "seller")
        await sam.ok("PUT", "/api/me/addresses/home", address=ADDRESS)
        known = {"product_id": "mug", "order_id": await sam.buy("mug")}
        issued_ms = web.gateway.wall_ms()
        web.gateway.wall_ms = lambda: issued_ms  # the token must outlast a slow run
        headers = {"authorization": sam.headers["authorization"]}
        await asyncio.to_thread(fuzz, f"http://127.0.0.1:{port}", headers, known, modes, examples)
        await sam.ok("GET", "/api/me")
