"""The shop's time zone."""

from datetime import UTC, tzinfo

from dynamo_protos.shop import shipping_pb2, shipping_pb2_grpc
from dynamo_shop.domain.time_zones import parse_time_zone
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons

TIME_ZONE_AGE_S = 10.0
"""How long pages keep the zone. Raising it delays an edit; lowering it adds calls."""


async def load_time_zone(peers: Peers, timeout_ms: float, *, allow_cached: bool = False) -> tzinfo:
    """Return UTC if the shop has no shipping service. Raises PeerFailed."""
    stub = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
    with ignore_reasons("PEER_MISSING", "UNIMPLEMENTED"):
        request = shipping_pb2.GetRatesRequest(only_time_zone=allow_cached)
        rates = await call_peer(stub.GetRates, request, timeout_ms)
        return parse_time_zone(rates.time_zone)
    return UTC
