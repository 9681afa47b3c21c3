"""gRPC handlers for `shop.v1.SellerService`; see seller.proto."""

from collections.abc import Mapping

from dynamo_protos.shop import common_pb2, privacy_pb2, seller_pb2, seller_pb2_grpc
from dynamo_protos.shop.seller_pb2 import Offer, Posting, Seller, SellerEntry
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.json_messages import build_user_record
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.runtime.calls import read_rpc, slow_write_rpc, write_rpc
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.seller.accounts import SELLERS, SellerAccounts, require_active
from dynamo_shop.services.seller.bookkeeping import PAYABLE, Booking, book_payout
from dynamo_shop.services.seller.journal import LEDGERS, Balances, Journal, JournalEntry
from dynamo_shop.services.seller.offers import OFFERS, OfferBook
from dynamo_shop.services.seller.sales import SalesRecorder
from dynamo_shop.store.messages import decode_message
from dynamo_shop.store.paging import parse_limit, parse_sort_key, scan_page
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.util.deadline import Deadline

PAGE_DEFAULT, PAGE_MAX, OFFER_PAGE_MAX = 20, 100, 50
ERASED_NAME = "Former seller"


class SellerService(seller_pb2_grpc.SellerServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._ledgers = host.tables.strong(LEDGERS.name)
        self._accounts = SellerAccounts(host.tables.strong(SELLERS.name))
        self._offers = OfferBook(host, self._accounts)
        self.sales = SalesRecorder(host, self._accounts)

    @slow_write_rpc
    async def PutSeller(self, request: seller_pb2.PutSellerRequest, timeout_ms: float) -> Seller:
        return await self._put_seller(request.seller, Deadline(timeout_ms))

    @read_rpc
    async def GetSeller(self, request: seller_pb2.GetSellerRequest, timeout_ms: float) -> Seller:
        return await self._accounts.get(request.seller_id, Deadline(timeout_ms))

    @read_rpc
    async def ListSellers(
        self, request: seller_pb2.ListSellersRequest, timeout_ms: float
    ) -> seller_pb2.ListSellersResponse:
        limit, table = parse_limit(request.limit, PAGE_DEFAULT, PAGE_MAX), self._accounts.table
        entries, token = await scan_page(table, limit, request.page_token, timeout_ms)
        sellers = [decode_message(Seller, entry.value) for entry in entries]
        return seller_pb2.ListSellersResponse(sellers=sellers, next_page_token=token)

    @write_rpc
    async def PutOffer(self, request: seller_pb2.PutOfferRequest, timeout_ms: float) -> Offer:
        seller_id, product_id = request.seller_id, request.product_id
        check_id("product_id", product_id)
        deadline = Deadline(timeout_ms)
        seller = require_active(await self._accounts.get(seller_id, deadline))
        await self._offers.put(seller, request, deadline)
        with after_first_write():
            seller = await self._accounts.get(seller_id, deadline)
            if seller.suspended:  # the suspension may have missed this offer
                await self._offers.withdraw(seller_id, deadline, product_id)
            offer = await self._offers.get(require_active(seller), product_id, deadline)
        offer.price.CopyFrom(request.price)
        return offer

    @write_rpc
    async def DeleteOffer(
        self, request: seller_pb2.DeleteOfferRequest, timeout_ms: float
    ) -> seller_pb2.DeleteOfferResponse:
        check_id("seller_id", request.seller_id)
        check_id("product_id", request.product_id)
        await self._offers.withdraw(request.seller_id, Deadline(timeout_ms), request.product_id)
        return seller_pb2.DeleteOfferResponse()

    @write_rpc
    async def AdjustOfferStock(
        self, request: seller_pb2.AdjustOfferStockRequest, timeout_ms: float
    ) -> Offer:
        check_id("product_id", request.product_id)
        deadline = Deadline(timeout_ms)
        seller = await self._accounts.get(request.seller_id, deadline)
        offer = await self._offers.get(seller, request.product_id, deadline)
        offer.available = await self._offers.adjust_stock(
            offer, request.difference, request.request_id, deadline
        )
        return offer

    @read_rpc
    async def ListSellerOffers(
        self, request: seller_pb2.ListSellerOffersRequest, timeout_ms: float
    ) -> seller_pb2.ListSellerOffersResponse:
        limit = parse_limit(request.limit, PAGE_DEFAULT, OFFER_PAGE_MAX)
        after, deadline = parse_sort_key(request.page_token), Deadline(timeout_ms)
        seller = await self._accounts.get(request.seller_id, deadline)
        offers, token = await self._offers.list_of_seller(seller, limit, after, deadline)
        return seller_pb2.ListSellerOffersResponse(offers=offers, next_page_token=token)

    @read_rpc
    async def ListOffers(
        self, request: seller_pb2.ListOffersRequest, timeout_ms: float
    ) -> seller_pb2.ListOffersResponse:
        check_id("product_id", request.product_id)
        return await self._offers.rank(request.product_id, Deadline(timeout_ms))

    @read_rpc
    async def GetSellerLedger(
        self, request: seller_pb2.GetSellerLedgerRequest, timeout_ms: float
    ) -> seller_pb2.GetSellerLedgerResponse:
        limit = parse_limit(request.limit, PAGE_DEFAULT, PAGE_MAX)
        before, deadline = parse_sort_key(request.page_token), Deadline(timeout_ms)
        await self._accounts.get(request.seller_id, deadline)
        journal = Journal(self._ledgers, request.seller_id, self._wall_ms, deadline)
        head = await journal.read_head()
        if head is None:
            return seller_pb2.GetSellerLedgerResponse()
        before = before or f"{head.sequence + 1:012}"  # so that the entries match the balances
        entries, token = await journal.read_page(limit, before, request.only_payouts)
        balances = sorted(head.balances.items())
        response = seller_pb2.GetSellerLedgerResponse(
            balances=[each for pair in balances for each in _render_postings(*pair)],
            entries=map(_render_entry, entries),
            next_page_token=token,
        )
        await self.sales.add_lines(request.seller_id, response.entries, deadline)
        return response

    @write_rpc
    async def CreatePayout(
        self, request: seller_pb2.CreatePayoutRequest, timeout_ms: float
    ) -> SellerEntry:
        id, currency, deadline = request.payout_id, request.currency_code, Deadline(timeout_ms)
        check_id("payout_id", id)
        try:
            from_message("", common_pb2.Money(currency_code=currency))
        except InvalidArgument as error:
            raise InvalidArgument("currency_code", str(error)) from None
        seller = await self._accounts.get(request.seller_id, deadline)

        def decide(last: Booking | None, balances: Balances) -> Booking | None:
            if last is None:
                require_active(seller)
                return book_payout(id, Money(currency, balances.get(currency, {}).get(PAYABLE, 0)))
            if last.currency_code != currency:
                message = f"payout {id!r} was in {last.currency_code}; use a new id"
                raise FailedPrecondition("IDEMPOTENCY_MISMATCH", message)
            return None

        journal = Journal(self._ledgers, seller.seller_id, self._wall_ms, deadline)
        with after_first_write():
            entry = await journal.book(id, True, decide)
        assert entry is not None, "decide books a payout or raises"
        return _render_entry(entry)

    @read_rpc
    async def ExportUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        check_id("user_id", request.user_id)
        seller = await self._accounts.find(request.user_id, Deadline(timeout_ms))
        return privacy_pb2.UserData(records=[build_user_record("seller", seller)] if seller else [])

    @slow_write_rpc
    async def EraseUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        check_id("user_id", request.user_id)
        deadline = Deadline(timeout_ms)
        if await self._accounts.find(request.user_id, deadline):
            erased = Seller(seller_id=request.user_id, name=ERASED_NAME, suspended=True)
            await self._put_seller(erased, deadline)
        return privacy_pb2.Erasure()

    async def work(self) -> None:
        """Book the sellers' shares of orders."""
        await self.sales.run()

    async def _put_seller(self, update: Seller, deadline: Deadline) -> Seller:
        seller = await self._accounts.put(update, deadline)
        if seller.suspended:
            with after_first_write():
                await self._offers.withdraw_all(seller.seller_id, deadline)
        return seller


def _render_entry(entry: JournalEntry) -> SellerEntry:
    booking = entry.booking
    payable = entry.balances[booking.currency_code].get(PAYABLE, 0)
    return SellerEntry(
        sequence=entry.sequence,
        kind=seller_pb2.SellerEntryKind.Value(f"SELLER_ENTRY_KIND_{booking.kind}"),
        reference=booking.reference,
        postings=_render_postings(booking.currency_code, booking.postings),
        at_ms=entry.at_ms,
        payable_balance=as_message(Money(booking.currency_code, payable)),
    )


def _render_postings(currency_code: str, amounts: Mapping[str, int]) -> list[Posting]:
    return [
        Posting(account=account, amount=as_message(Money(currency_code, nanos)))
        for account, nanos in sorted(amounts.items())
    ]


SERVICE = Service(
    name="seller",
    grpc_names=("shop.v1.SellerService",),
    make=SellerService,
    register=seller_pb2_grpc.add_SellerServiceServicer_to_server,
    tables=(SELLERS, OFFERS, LEDGERS, declare_timers("seller")),
    needs=("catalog", "inventory", "order"),
    uses=("events",),
    work=SellerService.work,
)
