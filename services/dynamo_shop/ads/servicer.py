"""The method of `shop.v1.AdsService`: parse, call, render. No rule is here."""

from itertools import count

from dynamo_protos.shop import ads_pb2, ads_pb2_grpc
from dynamo_shop.ads.logic import ads_for
from dynamo_shop.runtime.calls import reads
from dynamo_shop.runtime.service import Host, Service


class AdsService(ads_pb2_grpc.AdsServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls, self._turns = host.calls, count()

    @reads
    async def GetAds(
        self, request: ads_pb2.GetAdsRequest, timeout_ms: float
    ) -> ads_pb2.GetAdsResponse:
        """What goes with what is looked at."""
        found = ads_for(request.context_keys, next(self._turns))
        return ads_pb2.GetAdsResponse(
            ads=[ads_pb2.Ad(redirect_url=ad.redirect_url, text=ad.text) for ad in found]
        )


SERVICE = Service(
    name="ads",
    grpc_names=("shop.v1.AdsService",),
    make=AdsService,
    register=ads_pb2_grpc.add_AdsServiceServicer_to_server,
)
