"""The methods of `shop.v1.VaultService`: parse, keep or open a card, render. No rule is here.

A request loses its number before anything else is done with it, so that no error, on whatever way,
comes with a variable that has it.
"""

import os
from contextlib import suppress
from functools import partial

from dynamo_client import Conflict
from dynamo_protos.shop import vault_pb2, vault_pb2_grpc
from dynamo_shop.domain.errors import NotThere
from dynamo_shop.domain.ids import check_card_token
from dynamo_shop.runtime.calls import Context, reads
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.vault.encryption import NONCE_BYTES, Seal
from dynamo_shop.vault.logic import Card, Hidden, check, without_spaces

CARDS = TableSpec("shop_vault", "strong")


class VaultService(vault_pb2_grpc.VaultServiceServicer):
    """The servicer."""

    def __init__(self, seal: Seal, host: Host) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._seal, self._table = seal, host.tables.strong(CARDS.name)

    async def Tokenize(
        self,
        request: vault_pb2.TokenizeRequest,
        context: Context[vault_pb2.TokenizeRequest, vault_pb2.Card],
    ) -> vault_pb2.Card:
        """A card, kept under its token."""
        card, security_code = _taken(request)
        return await self.calls.answer(
            context, lambda ms: self._kept(card, security_code, ms), writes=True
        )

    async def _kept(self, card: Card, security_code: Hidden, timeout_ms: float) -> vault_pb2.Card:
        check(card, security_code, self._wall_ms())
        token = self._seal.token_of(card)
        value = self._seal.sealed(token, card, os.urandom(NONCE_BYTES))
        with suppress(Conflict):  # it is kept already
            await self._table.put(token, value, if_absent=True, timeout_ms=timeout_ms)
        return _rendered(token, card)

    @reads
    async def Describe(
        self, request: vault_pb2.DescribeRequest, timeout_ms: float
    ) -> vault_pb2.Card:
        """What may be shown of a card."""
        token = request.card_token
        check_card_token(token)
        item = await self._table.get(token, timeout_ms=timeout_ms)
        if not item.found:
            raise NotThere("there is no card of this token")
        return _rendered(token, self._seal.opened(token, item.value))


def _taken(request: vault_pb2.TokenizeRequest) -> tuple[Card, Hidden]:
    """The card and its security code, which the request has no more."""
    number, security_code = without_spaces(request.number), Hidden(request.security_code)
    request.ClearField("number")
    request.ClearField("security_code")
    return Card(number, request.expiration_year, request.expiration_month), security_code


def _rendered(token: str, card: Card) -> vault_pb2.Card:
    return vault_pb2.Card(
        card_token=token,
        brand=card.brand,
        last_four=card.last_four,
        expiration_year=card.expiration_year,
        expiration_month=card.expiration_month,
    )


def vault_service(key: bytes) -> Service:
    """The service of one key. It is none of those of `dynamo-shop serve`, which has no key."""
    return Service(
        name="vault",
        grpc_names=("shop.v1.VaultService",),
        make=partial(VaultService, Seal(key)),
        register=vault_pb2_grpc.add_VaultServiceServicer_to_server,
        tables=(CARDS,),
    )
