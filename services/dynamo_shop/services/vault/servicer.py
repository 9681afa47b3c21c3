"""gRPC handlers for `shop.v1.VaultService`; see vault.proto.

The card number is cleared from the request first, so that no traceback can include it. The card of
a user who has a data key is encrypted with that key and stored as {"owner", "card"}, so shredding
the key erases it.
"""

import os
from contextlib import suppress
from functools import partial
from typing import Any

from dynamo_client import Conflict
from dynamo_protos.shop import vault_pb2, vault_pb2_grpc
from dynamo_shop.domain.errors import InvalidArgument, NotFound
from dynamo_shop.domain.ids import check_card_token, check_id
from dynamo_shop.domain.stripe_settings import CardNumberRefused
from dynamo_shop.runtime.calls import Context, read_rpc, write_rpc
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.vault.data_keys import DATA_KEYS, DataKeys
from dynamo_shop.services.vault.encryption import NONCE_BYTES, CardCipher
from dynamo_shop.services.vault.logic import (
    Card,
    ProviderCard,
    Redacted,
    check_card,
    expand_year,
    strip_separators,
)
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.deadline import Deadline

CARDS = TableSpec("shop_vault", "strong")
CACHE_SIZE, CACHE_TTL_S = 1024, 60.0
"""Encrypted cards that never change. They are useless once their key is shredded."""


class VaultService(vault_pb2_grpc.VaultServiceServicer):
    def __init__(self, key: bytes, host: ServiceHost, takes_numbers: bool = True) -> None:
        self._takes_numbers = takes_numbers
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._cipher, self._table = CardCipher(key), host.tables.strong(CARDS.name)
        self._keys = DataKeys(host.tables.strong(DATA_KEYS.name), key)
        self._records = Cache[str, Any](CACHE_SIZE, CACHE_TTL_S)

    async def Tokenize(
        self,
        request: vault_pb2.TokenizeRequest,
        context: Context[vault_pb2.TokenizeRequest, vault_pb2.Card],
    ) -> vault_pb2.Card:
        card, security_code = _extract_card(request)
        return await self.calls.handle(
            context,
            lambda ms: self._tokenize(card, security_code, request.user_id, ms),
            writes=True,
        )

    async def _tokenize(
        self, card: Card, security_code: Redacted, user_id: str, timeout_ms: float
    ) -> vault_pb2.Card:
        if not self._takes_numbers:
            raise CardNumberRefused
        check_card(card, security_code, self._wall_ms())
        return await self._store(card, user_id, timeout_ms)

    @write_rpc
    async def StoreProviderCard(
        self, request: vault_pb2.StoreProviderCardRequest, timeout_ms: float
    ) -> vault_pb2.Card:
        check_id("user_id", request.user_id)
        if not (request.card.provider and request.card.provider_card):
            raise InvalidArgument("card", "card needs provider and provider_card")
        card = ProviderCard(*(getattr(request.card, name) for name in ProviderCard._fields))
        return await self._store(card, request.user_id, timeout_ms)

    async def _store(
        self, card: Card | ProviderCard, user_id: str, timeout_ms: float
    ) -> vault_pb2.Card:
        deadline, key = Deadline(timeout_ms), None
        if user_id:
            check_id("user_id", user_id)
            key = await self._keys.find(user_id, deadline)
        token = self._cipher.tokenize(card, user_id)
        cipher = CardCipher(key) if key else self._cipher
        encrypted = cipher.encrypt(token, card, os.urandom(NONCE_BYTES))
        value = {"owner": user_id, "card": encrypted} if key else encrypted
        is_final = isinstance(card, Card)  # a provider's newer ids replace the old ones
        with suppress(Conflict):  # already stored
            await self._table.put(token, value, if_absent=is_final, timeout_ms=deadline.left_ms())
            if is_final and key:
                self._records.put(token, value)
        return self._to_proto(token, card)

    @read_rpc
    async def Describe(
        self, request: vault_pb2.DescribeRequest, timeout_ms: float
    ) -> vault_pb2.Card:
        token = request.card_token
        check_card_token(token)
        deadline = Deadline(timeout_ms)
        record, key = await await_both(
            self._read_record(token, deadline), self._find_key(request.user_id, deadline)
        )
        match record:
            case None:
                pass
            case {"owner": owner, "card": value}:
                if owner == request.user_id and key:
                    card = CardCipher(key).decrypt(token, value)
                    if isinstance(card, Card):
                        self._records.put(token, record)
                    return self._to_proto(token, card)
            case value:
                card = self._cipher.decrypt(token, value)
                if token in (self._cipher.tokenize(card, owner) for owner in (request.user_id, "")):
                    return self._to_proto(token, card)
        raise NotFound("no card has this token, or it belongs to another user; call Tokenize first")

    @write_rpc
    async def GetKey(
        self, request: vault_pb2.GetKeyRequest, timeout_ms: float
    ) -> vault_pb2.DataKey:
        check_id("name", request.name)
        get = self._keys.create if request.create else self._keys.find
        key = await get(request.name, Deadline(timeout_ms))
        if key is None:
            raise NotFound(f"there is no key {request.name!r}")
        return vault_pb2.DataKey(key=key)

    @write_rpc
    async def ShredKey(
        self, request: vault_pb2.ShredKeyRequest, timeout_ms: float
    ) -> vault_pb2.ShredKeyResponse:
        check_id("name", request.name)
        await self._keys.shred(request.name, Deadline(timeout_ms))
        return vault_pb2.ShredKeyResponse()

    async def _read_record(self, token: str, deadline: Deadline) -> Any:
        cached = self._records.peek(token)
        return cached or (await self._table.get(token, timeout_ms=deadline.left_ms())).get()

    async def _find_key(self, user_id: str, deadline: Deadline) -> bytes | None:
        with suppress(InvalidArgument, NotFound):  # such a user has no cards of their own
            check_id("user_id", user_id)
            return await self._keys.find(user_id, deadline)
        return None

    def _to_proto(self, token: str, card: Card | ProviderCard) -> vault_pb2.Card:
        if isinstance(card, ProviderCard):
            return vault_pb2.Card(card_token=token, **card._asdict())
        return vault_pb2.Card(
            card_token=token,
            brand=card.brand,
            last_four=card.last_four,
            expiration_year=card.expiration_year,
            expiration_month=card.expiration_month,
            fingerprint=self._cipher.fingerprint(card),
        )


def _extract_card(request: vault_pb2.TokenizeRequest) -> tuple[Card, Redacted]:
    """Move the card number and security code out of the request."""
    number, security_code = strip_separators(request.number), Redacted(request.security_code)
    request.ClearField("number")
    request.ClearField("security_code")
    return Card(
        number, expand_year(request.expiration_year), request.expiration_month
    ), security_code


def vault_service(key: bytes, takes_numbers: bool = True) -> Service:
    """Declare the vault. It runs outside `dynamo-shop serve`, which must not have the key."""
    return Service(
        name="vault",
        grpc_names=("shop.v1.VaultService",),
        make=partial(VaultService, key, takes_numbers=takes_numbers),
        register=vault_pb2_grpc.add_VaultServiceServicer_to_server,
        tables=(CARDS, DATA_KEYS),
    )
