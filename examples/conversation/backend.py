"""Serves the page and its tickets. "backend.py [PORT]" starts it."""

import sys
from pathlib import Path

import limpet
from aiohttp import web
from conversation import Conversation

HERE = Path(__file__).resolve().parent
FILES = {"/": HERE / "index.html", "/page.js": HERE / "dist/page.js"}


async def file(request: web.Request) -> web.FileResponse:
    return web.FileResponse(FILES[request.path])


async def ticket(request: web.Request) -> web.Response:
    user = "ada"  # Take this from your login. It is also the key of the conversation.
    methods = ["chat", "messages", "stop"]
    return web.Response(text=await limpet.create_ticket(Conversation, user, user=user, methods=methods, watch=True))


backend = web.Application()
backend.add_routes([web.post("/ticket", ticket), *(web.get(path, file) for path in FILES)])
web.run_app(backend, host="127.0.0.1", port=int(sys.argv[1]) if sys.argv[1:] else 8000)
