"""An order API on dynamo-kv, with optimistic concurrency through ETags.

pip install fastapi uvicorn
DYNAMO_URL=dynamo://127.0.0.1:7400 uvicorn --app-dir docs/examples/fastapi app:app
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from decimal import Decimal
from typing import Annotated
from uuid import UUID

from fastapi import Depends, FastAPI, Header, HTTPException, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field

from dynamo_client import Conflict, InvalidRequest, StrongTable, Unavailable, connect, typed


class Order(BaseModel):
    customer: str = Field(max_length=200)
    total: Decimal = Field(ge=0)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with connect(os.environ.get("DYNAMO_URL", "dynamo://127.0.0.1:7400")) as db:
        app.state.orders = db.strong("ledger", typed(Order))
        yield


app = FastAPI(lifespan=lifespan)


async def get_orders(request: Request) -> StrongTable:
    return request.app.state.orders


Orders = Annotated[StrongTable, Depends(get_orders)]


@app.get("/orders/{order_id}")
async def read_order(order_id: UUID, orders: Orders, response: Response) -> Order:
    item = await orders.get(f"order:{order_id}")
    if not item.found:
        raise HTTPException(404, "no such order")
    response.headers["ETag"] = f'"{item.version}"'
    return item.value


@app.put("/orders/{order_id}")
async def write_order(
    order_id: UUID,
    order: Order,
    orders: Orders,
    response: Response,
    if_match: Annotated[str | None, Header(pattern=r'^"[1-9][0-9]{0,18}"$')] = None,
) -> Order:
    """Create the order, or replace the version that `If-Match` names."""
    expected = int(if_match.strip('"')) if if_match else None
    try:
        version = await orders.put(
            f"order:{order_id}", order, if_absent=expected is None, if_version=expected
        )
    except Conflict:
        raise HTTPException(412, "the order has changed; read it and send its ETag") from None
    response.headers["ETag"] = f'"{version}"'
    return order


@app.exception_handler(Unavailable)
async def report_unavailable(request: Request, error: Unavailable) -> JSONResponse:
    return JSONResponse({"detail": error.kind}, 503, {"Retry-After": "1"})


@app.exception_handler(InvalidRequest)
async def report_invalid(request: Request, error: InvalidRequest) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, 400)


@app.exception_handler(RequestValidationError)
async def report_malformed(request: Request, error: RequestValidationError) -> JSONResponse:
    """FastAPI's own handler quotes the input, and fails if that is not valid Unicode."""
    problems = [{name: each[name] for name in ("type", "loc", "msg")} for each in error.errors()]
    return JSONResponse({"detail": problems}, 422)
