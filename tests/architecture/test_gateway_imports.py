"""The gateway reaches the shop's data only through gRPC."""

from pathlib import Path

import pytest
from rules import read_sources

ALLOWED = ("dynamo_shop.gateway", "dynamo_shop.domain", "dynamo_shop.runtime", "dynamo_shop.util")


@pytest.mark.slow
def test_gateway_imports_neither_services_nor_the_store_client() -> None:
    imports = {
        imported
        for source in read_sources(Path(__file__).resolve().parents[2])
        if source.module.startswith("dynamo_shop.gateway")
        for _, imported in source.imports()
        if imported.startswith(("dynamo_shop", "dynamo_client"))
    }
    assert imports
    assert not [name for name in imports if not name.startswith(ALLOWED)]
