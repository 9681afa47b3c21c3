"""The shop's name, logo, business details and legal pages."""

from typing import Any

from starlette.responses import Response

from dynamo_protos.shop.config_pb2 import ShopProfile
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.profile import LEGAL_PAGES
from dynamo_shop.gateway.errors import invalid
from dynamo_shop.gateway.routes.config import GET_PROFILE, PUT_PROFILE
from dynamo_shop.gateway.storefront.editing import Values, declare_editor, merge_edits, upload_image
from dynamo_shop.gateway.storefront.view import View

_DETAILS = (
    "name",
    "tagline",
    "legal_name",
    "address",
    "return_address",
    "tax_id",
    "registration",
    "email",
    "phone",
)


async def show_details(view: View) -> Response:
    profile = await view.run(GET_PROFILE)
    return await view.render("staff/shop.html", profile=profile, values=_read_details(profile))


async def save_details(view: View) -> Response:
    form = view.form
    kept = "" if form["remove_logo"] else form["logo_media_id"]
    form["logo_media_id"], form["remove_logo"] = await upload_image(view, "logo") or kept, ""
    profile = await view.run(GET_PROFILE)
    merge_edits(form, _read_details(profile))
    if not form["name"]:
        raise invalid({"name": "enter the name of the shop"})
    return await _store(view, profile, form.pick(*_DETAILS, "logo_media_id"))


async def show_legal_pages(view: View) -> Response:
    values = _read_legal_pages(await view.run(GET_PROFILE))
    return await view.render("staff/legal.html", values=values, titles=LEGAL_PAGES)


async def save_legal_pages(view: View) -> Response:
    profile = await view.run(GET_PROFILE)
    merge_edits(view.form, _read_legal_pages(profile))
    pages = {name: view.form[name] for name in LEGAL_PAGES if view.form[name]}
    return await _store(view, profile, {"legal_pages": pages})


def _read_details(profile: ShopProfile) -> Values:
    return Values({name: getattr(profile, name) for name in (*_DETAILS, "logo_media_id")})


def _read_legal_pages(profile: ShopProfile) -> Values:
    return Values({name: profile.legal_pages.get(name, "") for name in LEGAL_PAGES})


async def _store(view: View, profile: ShopProfile, changes: dict[str, Any]) -> Response:
    await view.run(PUT_PROFILE, **to_json(profile) | changes)
    view.visit.gateway.profile.invalidate()
    return view.redirect(view.path, "saved")


PAGES = (
    *declare_editor("/staff/shop", show_details, save_details, files=1),
    *declare_editor("/staff/legal", show_legal_pages, save_legal_pages),
)
