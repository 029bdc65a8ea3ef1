"""Serves the page, and passes its calls on to Limpet, so that the token stays here. "web.py PORT" starts it."""

import contextlib
import re
import secrets
import sys
from pathlib import Path

import aiohttp
from aiohttp import web
from hatchet_sdk import ClientConfig

cluster = ClientConfig()  # the token and the address, from the environment
routes = web.RouteTableDef()


def conversation(request: web.Request) -> str | None:
    """Returns the key in the visitor's cookie. A site with accounts would derive the key from the user's ID."""
    key = request.cookies.get("chat", "")
    return key if re.fullmatch("[0-9a-f]{32}", key) else None


@routes.get("/")
async def page(request: web.Request) -> web.Response:
    response = web.Response(body=Path(__file__).with_name("index.html").read_bytes(), content_type="text/html")
    response.set_cookie("chat", conversation(request) or secrets.token_hex(16), httponly=True, samesite="Lax")
    return response


@routes.post("/{method:say|stop|history}")
async def call(request: web.Request) -> web.StreamResponse:
    if not (key := conversation(request)):
        raise web.HTTPForbidden(text="The cookie of this conversation is missing. Reload the page.")
    url = f"{cluster.server_url}/api/v1/call/chat/{key}/{request.match_info['method']}"
    headers = {"Authorization": f"Bearer {cluster.token}", "Accept": "text/event-stream"}
    headers |= {name: request.headers[name] for name in ("Idempotency-Key", "Last-Event-ID") if name in request.headers}

    body = aiohttp.BytesPayload(await request.read(), content_type="application/json")
    response = web.StreamResponse(status=502)
    timeout = aiohttp.ClientTimeout(sock_connect=5, sock_read=45)
    with contextlib.suppress(aiohttp.ClientError, ConnectionError, TimeoutError):  # The page repeats the call.
        async with aiohttp.request("POST", url, headers=headers, data=body, timeout=timeout) as answer:
            response = web.StreamResponse(status=answer.status, headers={"Content-Type": answer.content_type})
            await response.prepare(request)
            async for block in answer.content.iter_any():
                await response.write(block)
    return response


if __name__ == "__main__":
    site = web.Application()
    site.add_routes(routes)
    web.run_app(site, host="127.0.0.1", port=int(sys.argv[1]) if sys.argv[1:] else 8000)
