"""The shop's gRPC stubs on one channel."""

from typing import Any

import grpc.aio

from dynamo_protos.shop import (
    cart_pb2_grpc,
    catalog_pb2_grpc,
    checkout_pb2_grpc,
    config_pb2_grpc,
    fraud_pb2_grpc,
    inventory_pb2_grpc,
    order_pb2_grpc,
    pricing_pb2_grpc,
    recommendation_pb2_grpc,
    search_pb2_grpc,
)


class Stubs:
    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.carts: Any = cart_pb2_grpc.CartServiceStub(channel)
        self.catalog: Any = catalog_pb2_grpc.CatalogServiceStub(channel)
        self.checkout: Any = checkout_pb2_grpc.CheckoutServiceStub(channel)
        self.inventory: Any = inventory_pb2_grpc.InventoryServiceStub(channel)
        self.orders: Any = order_pb2_grpc.OrderServiceStub(channel)
        self.recommendations: Any = recommendation_pb2_grpc.RecommendationServiceStub(channel)
        self.config: Any = config_pb2_grpc.ConfigServiceStub(channel)
        self.fraud: Any = fraud_pb2_grpc.FraudServiceStub(channel)
        self.pricing: Any = pricing_pb2_grpc.PricingServiceStub(channel)
        self.search: Any = search_pb2_grpc.SearchServiceStub(channel)
