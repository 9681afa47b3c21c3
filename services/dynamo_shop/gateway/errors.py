"""Errors as HTTP responses: {"error": {"reason", "message", "fields", "outcome"}}."""

import math
import re
from collections.abc import Mapping

import structlog
from starlette.responses import JSONResponse

from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.failures import code_of

_STATUS_OF_REASON = {
    "BAD_CREDENTIALS": 401,
    "SESSION_ENDED": 401,
    "THROTTLED": 429,
    "MAIL_THROTTLED": 429,
    "FULL": 422,
}
_STATUS_OF_CODE = {
    "INVALID_ARGUMENT": 422,
    "NOT_FOUND": 404,
    "FAILED_PRECONDITION": 409,
    "ABORTED": 409,
    "RESOURCE_EXHAUSTED": 503,
    "UNAVAILABLE": 503,
    "DEADLINE_EXCEEDED": 504,
}
_SERVER_MESSAGES = {
    500: "the request failed; the gateway's log has the cause",
    503: "the shop cannot serve this request at the moment; retry later",
    504: "the request timed out; retry it with the same Idempotency-Key",
}
"""These replace the services' messages, which name internal addresses and tables."""
REGION_ISOLATED = "REGION_ISOLATED"
_CUT_OFF = (
    "this region is cut off from the others: browsing and carts work, but accounts, orders and "
    "checkout do not; retry later"
)
_CARD_NUMBER = re.compile(r"(?<![0-9a-f])\d(?:[\s-]?\d){11,18}(?![0-9a-f])")
_PHONE_DIGITS = 13
"""Digits after a + are a phone number up to this length. Most cards have 14 to 19."""


class HttpError(ShopError):
    """An error that is safe to show to the client. `fields` maps field names to problems."""

    def __init__(
        self,
        status: int,
        reason: str,
        message: str,
        fields: Mapping[str, str] | None = None,
        retry_after_s: int = 0,
    ) -> None:
        super().__init__(hide_card_numbers(message))
        self.status, self.reason, self.retry_after_s = status, reason, retry_after_s
        self.fields = {
            hide_card_numbers(name): hide_card_numbers(problem)
            for name, problem in (fields or {}).items()
        }

    def to_response(self, headers: Mapping[str, str] | None = None) -> JSONResponse:
        headers = dict(headers or {})
        if self.status == 401:
            headers["www-authenticate"] = "Bearer"
        if self.retry_after_s:
            headers["retry-after"] = str(self.retry_after_s)
        error = {
            "reason": self.reason,
            "message": str(self),
            "fields": [{"field": name, "message": text} for name, text in self.fields.items()],
            "outcome": "unknown" if self.unknown else "not applied",
        }
        return JSONResponse({"error": error}, self.status, headers)


def invalid(fields: Mapping[str, str]) -> HttpError:
    return HttpError(422, "INVALID", "; ".join(fields.values()), fields)


def not_found() -> HttpError:
    return HttpError(404, "NOT_FOUND", "there is no such resource")


def translate_error(error: ShopError) -> HttpError:
    """Convert a service's error."""
    if isinstance(error, HttpError):
        return error
    status = _STATUS_OF_REASON.get(error.reason) or _STATUS_OF_CODE.get(code_of(error).name, 500)
    wait_s = 3600 if error.reason == "MAIL_THROTTLED" else {429: 60, 503: 1}.get(status, 0)
    wait_s = max(wait_s, math.ceil(getattr(error, "retry_after_ms", 0) / 1000))
    message = _SERVER_MESSAGES.get(status, str(error))
    if error.reason == REGION_ISOLATED:
        message = _CUT_OFF
    fields = {error.field: message} if error.field else {}
    translated = HttpError(status, error.reason, message, fields, wait_s)
    translated.unknown, translated.__cause__ = error.unknown, error
    return translated


def report_error(error: ShopError) -> HttpError:
    """Like `translate_error`, and log the cause of an internal error."""
    shown = translate_error(error)
    if shown.status == 500:
        cause = hide_card_numbers(str(shown.__cause__))
        structlog.get_logger().error("request failed", reason=shown.reason, cause=cause)
    return shown


def hide_card_numbers(text: str) -> str:
    """Mask what may be a card number that was typed into the wrong field, and make valid UTF-8."""
    return _CARD_NUMBER.sub(_mask, text).encode(errors="replace").decode()


def _mask(match: re.Match[str]) -> str:
    has_plus = match.string.endswith("+", 0, match.start())
    is_phone = has_plus and sum(map(str.isdigit, match[0])) <= _PHONE_DIGITS
    return match[0] if is_phone else "(hidden)"
