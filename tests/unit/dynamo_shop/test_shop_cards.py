"""How the vault reads cards, and who may pay with a token."""

from typing import Any

import pytest
from shop_payment_stack import card_of
from shop_server import running_shop

from dynamo_protos.shop import vault_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.vault.encryption import KEY_BYTES
from dynamo_shop.vault.servicer import vault_service

VISA = "4242424242424242"


async def test_pasted_numbers_and_short_years_give_the_same_card() -> None:
    async with running_shop(names=[], more=[vault_service(bytes(KEY_BYTES))]) as shop:
        vault: Any = vault_pb2_grpc.VaultServiceStub(shop.channel)
        card = await vault.Tokenize(card_of(VISA, 2099))
        for separator in "\u00a0\u202f\u2009\u2011\u2013\u200b\t":
            assert await vault.Tokenize(card_of(separator.join(["4242"] * 4), 99)) == card
        for year, problem in ((20, "expired"), (209, "four digits"), (20999, "four digits")):
            with pytest.raises(PeerFailed, match=problem):
                await call_peer(vault.Tokenize, card_of(VISA, year), 10_000)
