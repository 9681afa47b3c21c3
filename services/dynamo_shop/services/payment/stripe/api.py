"""Requests to Stripe through its library, and the one place that translates its errors."""

import asyncio
import hashlib
import json
import secrets
from contextlib import suppress
from typing import Any

import msgspec
import structlog

from dynamo.toolkit.process.extras import format_install_line
from dynamo_shop.domain.errors import CannotServe, FailedPrecondition, InvalidArgument, PeerFailed
from dynamo_shop.domain.stripe_settings import StripeSettings
from dynamo_shop.services.payment.stripe.objects import Event, Problem, Subject
from dynamo_shop.util.deadline import Deadline

API_VERSION = "2025-08-27.basil"
"""Pinned, so that upgrading the library changes no request or response."""


class StripeRejected(PeerFailed):
    """Stripe has declined the request or found it invalid, and has not applied it."""

    def __init__(self, status: int, problem: Problem) -> None:
        message = f"Stripe rejected the request: {problem.code or status}"
        super().__init__("UNAVAILABLE", "PROVIDER_REJECTED", message, unknown=False)
        self.problem, self.is_declined = problem, status == 402
        self.is_missing = status == 404 or problem.code == "resource_missing"


class _StoredFailure(PeerFailed):
    """Stripe has replayed the server error that it stored under the idempotency key."""


def import_library() -> Any:
    """Raises CannotServe."""
    try:
        import stripe
    except ImportError:
        raise CannotServe(f"Stripe needs its library: {format_install_line('stripe')}") from None
    stripe.enable_telemetry = False
    return stripe


class StripeApi:
    """Requests raise StripeRejected, or another PeerFailed if their outcome is unknown."""

    def __init__(self, settings: StripeSettings) -> None:
        self._stripe, self._settings = import_library(), settings
        self._http, self._client = self._create_client()

    async def close(self) -> None:
        """Close the connections. A later request opens new ones."""
        old, (self._http, self._client) = self._http, self._create_client()
        await old.close_async()

    def _create_client(self) -> tuple[Any, Any]:
        http, url = self._stripe.HTTPXClient(), self._settings.account.stand_in_url
        return http, self._stripe.StripeClient(
            self._settings.secret_key,
            stripe_version=API_VERSION,
            base_addresses={"api": url} if url else {},
            http_client=http,
            max_network_retries=0,  # callers retry, and look before they do
        )

    async def get[T](self, kind: type[T], path: str, deadline: Deadline, **params: Any) -> T:
        return await self._send(kind, "get", path, deadline, params)

    async def delete(self, path: str, deadline: Deadline) -> None:
        await self._send(object, "delete", path, deadline, {})

    async def post_once[T](self, kind: type[T], path: str, deadline: Deadline, **params: Any) -> T:
        """Send a request that must not be applied twice. Its content is its idempotency key."""
        key = hashlib.sha256(json.dumps([path, params], sort_keys=True).encode()).hexdigest()
        return await self._send(kind, "post", path, deadline, params | {"idempotency_key": key})

    async def post[T](self, kind: type[T], path: str, deadline: Deadline, **params: Any) -> T:
        """Send a request that is harmless twice, so that a stored error need not block it."""
        with suppress(_StoredFailure):
            return await self.post_once(kind, path, deadline, **params)
        params["idempotency_key"] = secrets.token_hex(32)
        return await self._send(kind, "post", path, deadline, params)

    def read_webhook(self, body: bytes, signature: str) -> Subject:
        """Verify an event and its age. Raises FailedPrecondition or InvalidArgument."""
        keys = self._settings.webhook_secrets
        if not any(self._is_signed(body, signature, each) for each in keys):
            problem = "the Stripe-Signature header is wrong or too old"
            raise FailedPrecondition("BAD_SIGNATURE", f"{problem}; check the signing secret")
        try:
            data = msgspec.json.decode(body, type=Event).data
        except msgspec.DecodeError:
            raise InvalidArgument("body", "the body is not a Stripe event") from None
        return data.object if data else Subject()

    def _is_signed(self, body: bytes, signature: str, secret: str) -> bool:
        if not signature.isascii():  # the library would raise TypeError
            return False
        library = self._stripe
        with suppress(library.SignatureVerificationError, UnicodeError):
            tolerance_s = library.Webhook.DEFAULT_TOLERANCE
            library.WebhookSignature.verify_header(body.decode(), signature, secret, tolerance_s)
            return True
        return False

    async def _send[T](
        self, kind: type[T], method: str, path: str, deadline: Deadline, params: dict[str, Any]
    ) -> T:
        try:
            async with asyncio.timeout(deadline.left_ms() / 1000):
                response = await self._client.raw_request_async(method, f"/v1/{path}", **params)
            return msgspec.json.decode(response.body, type=kind)
        except TimeoutError:
            message = "Stripe did not answer in time"
            raise PeerFailed("DEADLINE_EXCEEDED", "PROVIDER_TIMEOUT", message, True) from None
        except msgspec.DecodeError as error:
            message = f"Stripe's response is not understood: {error}"
            raise PeerFailed("UNAVAILABLE", "PROVIDER_FAILED", message, True) from None
        except self._stripe.StripeError as error:
            raise _translate_error(error, f"{method} {path}") from None


def _translate_error(error: Any, request: str) -> PeerFailed:
    """Stripe's messages are left out, because they can quote keys and tokens."""
    status, body = error.http_status, error.json_body
    details = body.get("error") if isinstance(body, dict) else None
    details = details if isinstance(details, dict) else {}
    code = details.get("code")
    if status != 402:
        structlog.get_logger().warning(
            "stripe request failed", request=request, status=status, code=code, id=error.request_id
        )
    is_busy = details.get("type") == "idempotency_error" or code in ("rate_limit", "lock_timeout")
    if details and status in (400, 402, 404) and not is_busy:
        problem = Problem(code, details.get("decline_code"), details.get("param"))
        return StripeRejected(status, problem)
    if status in (401, 403):  # not a decline: the request succeeds once the key is corrected
        message = "Stripe refuses the secret key; check the key and its permissions"
        return PeerFailed("UNAVAILABLE", "PROVIDER_KEY_REFUSED", message, True)
    is_stored = (status or 0) >= 500 and error.headers.get("Idempotent-Replayed") == "true"
    message = f"Stripe answered with status {status}" if status else "Stripe cannot be reached"
    return (_StoredFailure if is_stored else PeerFailed)(
        "UNAVAILABLE", "PROVIDER_FAILED", message, True
    )
