"""One OpenAI-compatible address for all models. "gateway.py PORT" starts it.

OpenAI's clients name the model in the body of a request, and Limpet needs the key in the path. The gateway only
translates between the two. It has no token, because it passes the caller's API key on to the node.
"""

import argparse
import os
import sys
from collections.abc import AsyncIterator
from urllib.parse import quote

if __name__ == "__main__":  # before the other imports, so that --help works without the packages
    parser = argparse.ArgumentParser(
        description="Serves all models at one OpenAI-compatible address. LIMPET_URL must be the HTTP address of a node."
    )
    parser.add_argument("port", type=int, nargs="?", default=8000, help="port on 127.0.0.1 (default: 8000)")
    arguments = parser.parse_args()

import aiohttp
import catalog
from aiohttp import web

SESSION = web.AppKey("session", aiohttp.ClientSession)
NODE_URL = web.AppKey("node_url", str)

routes = web.RouteTableDef()


def refuse(status: int, code: str, message: str) -> web.Response:
    return web.json_response({"error": {"code": code, "message": message}}, status=status)


@routes.get("/v1/models")
async def list_models(request: web.Request) -> web.Response:
    models = [
        {"id": name, "object": "model", "created": int(file.stat().st_mtime), "owned_by": "local"}
        for name, file in catalog.list_models().items()
    ]
    return web.json_response({"object": "list", "data": models})


@routes.post("/v1/chat/completions")
@routes.post("/v1/completions")
async def forward(request: web.Request) -> web.StreamResponse:
    try:
        body = await request.json()
    except ValueError:
        body = None
    if not isinstance(body, dict) or not isinstance(model := body.get("model"), str):
        return refuse(400, "invalid_request", 'the body must be a JSON object whose field "model" is a text')
    try:
        catalog.find_file(model)
    except LookupError as error:
        return refuse(404, "model_not_found", str(error))

    url = f"{request.app[NODE_URL]}/api/v1/port/model/{quote(model, safe='')}/api{request.path}"
    headers = {"Authorization": request.headers.get("Authorization", "")}
    try:
        answer = await request.app[SESSION].post(url, json=body, headers=headers)
    except aiohttp.ClientError as error:
        return refuse(502, "node_unreachable", f"Limpet doesn't answer: {error}")
    async with answer:
        return await relay(answer, request)


async def relay(answer: aiohttp.ClientResponse, request: web.Request) -> web.StreamResponse:
    """Passes each part of the answer on as soon as it arrives."""
    headers = {name: answer.headers[name] for name in ("Content-Type", "Retry-After") if name in answer.headers}
    response = web.StreamResponse(status=answer.status, headers=headers)
    await response.prepare(request)
    try:
        async for part in answer.content.iter_any():
            await response.write(part)
    except (aiohttp.ClientError, ConnectionError):
        # Break the connection. After an orderly end, the caller would take half an answer for a whole answer.
        if request.transport:
            request.transport.close()
    return response


async def open_session(site: web.Application) -> AsyncIterator[None]:
    # The node limits the connections and the wait for a model, and an answer may take any time.
    connector, timeout = aiohttp.TCPConnector(limit=0), aiohttp.ClientTimeout(sock_connect=10)
    async with aiohttp.ClientSession(connector=connector, timeout=timeout) as site[SESSION]:
        yield


if __name__ == "__main__":
    site = web.Application()
    site[NODE_URL] = os.environ.get("LIMPET_URL") or sys.exit("set LIMPET_URL to the HTTP address of a node")
    site.add_routes(routes)
    site.cleanup_ctx.append(open_session)
    # With handler_cancellation, a caller who leaves also ends the request to the model.
    web.run_app(site, host="127.0.0.1", port=arguments.port, handler_cancellation=True)
