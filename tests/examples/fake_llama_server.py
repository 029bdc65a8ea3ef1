"""Stands in for llama-server. Like the real server, it listens before it has read its model."""

import argparse
import asyncio
import json
import os
import time

from aiohttp import web

parser = argparse.ArgumentParser()
parser.add_argument("--alias")
parser.add_argument("--port", type=int)
options, _ = parser.parse_known_args()
ready_at: float | None = None


async def health(request: web.Request) -> web.Response:
    global ready_at
    if options.alias == "damaged":
        os._exit(1)
    ready_at = ready_at or time.monotonic() + 0.2
    return web.Response(status=200 if time.monotonic() > ready_at else 503)


async def complete(request: web.Request) -> web.StreamResponse:
    """Sends one event with the model's name. With "stream", the answer then stays open."""
    if not ready_at or time.monotonic() < ready_at:
        return web.Response(status=503, text="Loading model")
    is_endless = (await request.json()).get("stream")
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    await response.write(f"data: {json.dumps({'model': options.alias})}\n\n".encode())
    if is_endless:
        await asyncio.Event().wait()
    return response


site = web.Application()
site.add_routes([web.get("/health", health), web.post("/v1/chat/completions", complete)])
web.run_app(site, host="127.0.0.1", port=options.port)
