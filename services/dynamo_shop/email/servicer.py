"""The method of `shop.v1.EmailService`: make the mail, hand it to the SMTP server `smtp`.

Nothing is stored here: who wants a mail repeats the call until a server has taken it.
"""

import aiosmtplib

from dynamo_protos.shop import email_pb2, email_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed, Precluded
from dynamo_shop.email.logic import DOMAIN, confirmation
from dynamo_shop.runtime.calls import changes
from dynamo_shop.runtime.peers import nowhere
from dynamo_shop.runtime.service import Host, Service

SMTP = "smtp"
"""What `--peer` calls the mail server."""


class EmailService(email_pb2_grpc.EmailServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls, self._peers = host.calls, host.peers

    @changes
    async def SendOrderConfirmation(
        self, request: email_pb2.SendOrderConfirmationRequest, timeout_ms: float
    ) -> email_pb2.SendOrderConfirmationResponse:
        """Until a server has taken it."""
        mail = confirmation(request.order)
        if missing := self._peers.missing(SMTP):
            raise nowhere(missing)
        host, _, port = self._peers.address(SMTP).rpartition(":")
        try:
            await aiosmtplib.send(
                mail,
                hostname=host,
                port=int(port),
                local_hostname=DOMAIN,
                timeout=timeout_ms / 1000,
            )
        except (aiosmtplib.SMTPException, OSError) as error:
            if _is_refused_for_good(error):
                told = f"the mail server refuses the address: {error}"
                raise Precluded("MAIL_REFUSED", told) from None
            told = f"the mail server at {host}:{port} did not take it: {error}"
            raise PeerFailed("UNAVAILABLE", "MAIL_NOT_SENT", told, unknown=True) from None
        return email_pb2.SendOrderConfirmationResponse(message_id=mail["Message-ID"])


def _is_refused_for_good(error: Exception) -> bool:
    """Codes below 500 mean "later": many servers say so to every sender who is new to them."""
    return isinstance(error, aiosmtplib.SMTPRecipientsRefused) and all(
        recipient.code >= 500 for recipient in error.recipients
    )


SERVICE = Service(
    name="email",
    grpc_names=("shop.v1.EmailService",),
    needs=(SMTP,),
    make=EmailService,
    register=email_pb2_grpc.add_EmailServiceServicer_to_server,
)
