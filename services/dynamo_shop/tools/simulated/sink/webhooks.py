"""A receiver for SMS and push webhooks. It checks each signature and saves the body as a file."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer

from standardwebhooks import Webhook, WebhookVerificationError

from dynamo.toolkit.process.listening import format_address
from dynamo_shop.domain.errors import CannotServe, LimitExceeded, ShopError
from dynamo_shop.domain.ids import check_id
from dynamo_shop.runtime.hosting.http_threads import serve_in_threads
from dynamo_shop.tools.simulated.sink.mailbox import Mailbox

BODY_BYTES_MAX = 1 << 16
READ_TIMEOUT_S = 2


@contextmanager
def receive_webhooks(mailbox: Mailbox, key: bytes, host: str, port: int) -> Iterator[int]:
    """Serve on a thread, one request at a time; yield the port. Raises CannotServe."""

    class Handler(BaseHTTPRequestHandler):
        timeout = READ_TIMEOUT_S

        def do_POST(self) -> None:
            self.send_response(_save(self, mailbox, key))
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            """The sender logs failures."""

    with ExitStack() as stack:
        try:
            bound = stack.enter_context(serve_in_threads(HTTPServer, Handler, host, port))
        except OSError as error:
            raise CannotServe(
                f"{format_address(host, port)} cannot be used: {error.strerror}; "
                "choose another --webhook-port"
            ) from error
        yield bound


def _save(request: BaseHTTPRequestHandler, mailbox: Mailbox, key: bytes) -> HTTPStatus:
    length, id = request.headers.get("content-length", ""), request.headers.get("webhook-id", "")
    try:
        if not 0 <= int(length) <= BODY_BYTES_MAX:
            return HTTPStatus.REQUEST_ENTITY_TOO_LARGE
        body = request.rfile.read(int(length))
        Webhook(key).verify(body, dict(request.headers))
        check_id("webhook-id", id)
        mailbox.save(f"Message-ID: <{id}>\r\n\r\n".encode() + body + b"\r\n")
    except WebhookVerificationError:
        return HTTPStatus.UNAUTHORIZED
    except LimitExceeded, OSError:
        return HTTPStatus.INSUFFICIENT_STORAGE
    except ValueError, ShopError:
        return HTTPStatus.BAD_REQUEST
    return HTTPStatus.NO_CONTENT
