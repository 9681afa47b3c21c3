"""Call a deployment's shop by method name, with requests as keyword arguments."""

from importlib import import_module
from typing import Any

import grpc
from deployment import Deployment, wait_until

GOOD_CARD, CHALLENGED_CARD = "4242424242424242", "4000002500003155"


class ShopClient:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment

    def call(self, service: str, method: str, **fields: Any) -> Any:
        messages = import_module(f"dynamo_protos.shop.{service}_pb2")
        stubs = import_module(f"{messages.__name__}_grpc")
        (descriptor,) = messages.DESCRIPTOR.services_by_name.values()
        request = getattr(messages, descriptor.methods_by_name[method].input_type.name)(**fields)
        address = self._deployment.address("vault" if service == "vault" else "serve")
        with grpc.insecure_channel(address) as channel:
            stub = getattr(stubs, f"{descriptor.name}Stub")(channel)
            return getattr(stub, method)(request, timeout=30)

    def tokenize(self, number: str) -> str:
        card = {"security_code": "123", "expiration_year": 2039, "expiration_month": 1}
        return self.call("vault", "Tokenize", number=number, **card).card_token

    def add_two_mugs(self, user: str) -> None:
        self.call("cart", "AddItem", cart_id=user, product_id="mug", quantity=2, request_id="add")

    def place_order(self, user: str, card_token: str, challenge_answer: str = "") -> Any:
        return self.call(
            "checkout",
            "PlaceOrder",
            idempotency_key="buy",
            user_id=user,
            cart_id=user,
            currency_code="EUR",
            email=f"{user}@example.com",
            card_token=card_token,
            challenge_answer=challenge_answer,
        )

    def saga(self, order_id: str) -> Any:
        return self.call("checkout", "GetSaga", order_id=order_id)

    def wait_for_stage(self, order_id: str, stage: str) -> None:
        wait_until(lambda: self.saga(order_id).stage == stage, f"saga {order_id} is {stage}")

    def stock(self) -> tuple[int, int]:
        """Return the mugs on hand and the mugs held."""
        (stock,) = self.call("inventory", "GetAvailability", product_ids=["mug"]).stocks
        return stock.on_hand, stock.held
