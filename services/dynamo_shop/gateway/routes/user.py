"""The caller's account, and the administration of accounts."""

from functools import partial

from dynamo_protos.shop import privacy_pb2, user_pb2, vault_pb2
from dynamo_shop.domain.json_messages import build_user_record
from dynamo_shop.gateway.cookies import GUEST, RETIRED
from dynamo_shop.gateway.route import ALL, USER_ID, Route
from dynamo_shop.gateway.visit import Visit

_MyRoute = partial(Route, bind={"user_id": USER_ID}, lane="checkout")


async def _save_card(visit: Visit, request: vault_pb2.TokenizeRequest) -> vault_pb2.Card:
    """The number goes only to the vault."""
    card: vault_pb2.Card = await visit.call("vault.Tokenize", request)
    await visit.call("user.SaveCard", user_id=visit.user_id, card_token=card.card_token)
    return card


async def _export(visit: Visit, request: privacy_pb2.UserDataRequest) -> privacy_pb2.UserData:
    """The services find a cart by the user id, so the first page adds that of a guest's cookie."""
    page: privacy_pb2.UserData = await visit.call("user.ExportUser", request)
    if not request.page_token:
        cart = await visit.read_cart()
        if cart.lines and cart.cart_id != visit.user_id:
            page.records.append(build_user_record("cart", cart))
    return page


async def _erase(visit: Visit, request: user_pb2.EraseUserRequest) -> privacy_pb2.Erasure:
    request.password = request.password  # an absent password would skip the check
    if visit.cart_id != visit.user_id:  # erasure finds a cart by the user id
        await visit.call("cart.MergeCarts", source_cart_id=visit.cart_id, cart_id=visit.user_id)
    else:
        await visit.merge_carts()
    erasure: privacy_pb2.Erasure = await visit.call("user.EraseUser", request)
    visit.forget_session()
    visit.cookies.set(GUEST, "")
    visit.cookies.set(RETIRED, "")
    return erasure


GET_ME = _MyRoute(
    "GET /api/me",
    "user.GetUser",
    "use_account",
    "Get your account.",
    handler=lambda visit, _: visit.read_user(),
)
UPDATE_ME = _MyRoute(
    "PATCH /api/me", "user.UpdateUser", "use_account", "Change your preferences.", accept=ALL
)
CHANGE_PASSWORD = _MyRoute(
    "POST /api/me/password",
    "user.ChangePassword",
    "use_account",
    "Change your password and end all your sessions.",
    accept=ALL,
)
CHANGE_EMAIL = _MyRoute(
    "POST /api/me/email",
    "user.ChangeEmail",
    "use_account",
    "Email a link to a new address. Your address changes when that is confirmed.",
    accept=ALL,
)
VERIFY_EMAIL = _MyRoute(
    "POST /api/me/email/verification",
    "user.RequestEmailVerification",
    "use_account",
    "Email another link that verifies your address.",
)
PUT_ADDRESS = _MyRoute(
    "PUT /api/me/addresses/{address_id}",
    "user.PutAddress",
    "use_account",
    "Save an address under an id of your choice.",
    accept=("address",),
)
DELETE_ADDRESS = _MyRoute(
    "DELETE /api/me/addresses/{address_id}",
    "user.DeleteAddress",
    "use_account",
    "Delete an address.",
)
TOKENIZE_CARD = _MyRoute(
    "POST /api/me/card-tokens",
    "vault.Tokenize",
    "use_account",
    "Get a token for a card without saving it to your account.",
    accept=ALL,
    hide=("fingerprint",),
)
SAVE_CARD = _MyRoute(
    "POST /api/me/cards",
    "vault.Tokenize",
    "use_account",
    "Save a card.",
    accept=ALL,
    hide=("fingerprint",),
    handler=_save_card,
)
DELETE_CARD = _MyRoute(
    "DELETE /api/me/cards/{card_token}", "user.DeleteCard", "use_account", "Remove a saved card."
)
EXPORT_ME = _MyRoute(
    "GET /api/me/export",
    "user.ExportUser",
    "use_account",
    "Get a page of all data about you.",
    accept=("page_token",),
    lane="browse",
    handler=_export,
)
ERASE_ME = _MyRoute(
    "POST /api/me/erase",
    "user.EraseUser",
    "use_account",
    "Erase your account and personal data for good.",
    accept=("password",),
    handler=_erase,
)
FIND_USER = Route(
    "GET /api/admin/users",
    "user.GetUser",
    "administer",
    "Find a user by id or email.",
    accept=("user_id", "email"),
)
SET_ROLES = Route(
    "PUT /api/admin/users/{user_id}/roles",
    "user.SetRoles",
    "administer",
    "Replace a user's roles.",
    accept=("roles",),
    lane="checkout",
)
ERASE_USER = Route(
    "DELETE /api/admin/users/{user_id}", "user.EraseUser", "administer", "Erase a user for good."
)
ROUTES = (
    *(GET_ME, UPDATE_ME, CHANGE_PASSWORD, CHANGE_EMAIL, VERIFY_EMAIL, PUT_ADDRESS, DELETE_ADDRESS),
    *(TOKENIZE_CARD, SAVE_CARD, DELETE_CARD, EXPORT_ME, ERASE_ME),
    *(FIND_USER, SET_ROLES, ERASE_USER),
)
