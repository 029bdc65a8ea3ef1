"""The server of the class Service: git repositories, a model's API, bulk data, and WebSockets that echo."""

import asyncio
import hashlib
import json
import os
import random
from collections.abc import Iterator
from subprocess import PIPE

from aiohttp import web

MIB = 2**20

routes = web.RouteTableDef()
words: asyncio.Queue[str] = asyncio.Queue()
sent_mib: dict[str, int] = {}  # by the name of the download


def generate(mib: int) -> Iterator[bytes]:
    """Yields blocks of 1 MiB that can't be compressed. They all differ, so a hash also shows a wrong order."""
    noise = random.Random(0).randbytes(MIB - 8)
    return (number.to_bytes(8) + noise for number in range(mib))


@routes.route("*", "/git/{path:.*}")
async def run_git_backend(request: web.Request) -> web.Response:
    """Runs `git http-backend` as a CGI program, and appends the request's Transfer-Encoding to a file."""
    with open("encodings", "a") as file:
        print(request.headers.get("Transfer-Encoding"), file=file)
    env = {
        "PATH": os.environ["PATH"],
        "GIT_PROJECT_ROOT": os.getcwd(),
        "GIT_HTTP_EXPORT_ALL": "1",
        "GIT_PROTOCOL": request.headers.get("Git-Protocol", ""),
        "REMOTE_USER": "ada",  # allows pushes
        "REQUEST_METHOD": request.method,
        "PATH_INFO": "/" + request.match_info["path"],
        "QUERY_STRING": request.query_string,
        "CONTENT_TYPE": request.content_type,
    }
    git = await asyncio.create_subprocess_exec("git", "http-backend", env=env, stdin=PIPE, stdout=PIPE)
    output, _ = await git.communicate(await request.content.read())
    head, _, body = output.partition(b"\r\n\r\n")
    headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
    return web.Response(status=int(headers.pop("Status", "200")[:3]), headers=headers, body=body)


@routes.post("/v1/chat/completions")
async def complete_chat(request: web.Request) -> web.StreamResponse:
    """Streams each word that is posted to /words. An empty word ends the answer."""
    chunk = {"id": "1", "object": "chat.completion.chunk", "created": 0, "model": (await request.json())["model"]}
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    while word := await words.get():
        data = json.dumps(chunk | {"choices": [{"index": 0, "delta": {"content": word}}]})
        await response.write(f"data: {data}\n\n".encode())
    await response.write(b"data: [DONE]\n\n")
    return response


@routes.post("/words")
async def add_word(request: web.Request) -> web.Response:
    words.put_nowait(await request.text())
    return web.Response()


@routes.post("/api/login")
async def log_in(request: web.Request) -> web.Response:
    """Checks the origin and redirects to a whole URL, as frameworks do."""
    if request.headers["Origin"] != str(request.url.origin()):
        raise web.HTTPForbidden
    cookie = f"user={request.headers['Limpet-User']}"
    raise web.HTTPSeeOther(request.url.with_path("/api/user"), headers={"Set-Cookie": cookie})


@routes.get("/api/user")
async def get_user(request: web.Request) -> web.Response:
    return web.Response(text=request.cookies["user"])


@routes.put("/upload")
async def hash_upload(request: web.Request) -> web.Response:
    digest = hashlib.sha256()
    async for data in request.content.iter_any():
        digest.update(data)
    return web.Response(text=digest.hexdigest())


@routes.get("/download/{name}/{mib}")
async def send_download(request: web.Request) -> web.StreamResponse:
    response = web.StreamResponse()
    await response.prepare(request)
    for count, block in enumerate(generate(int(request.match_info["mib"])), 1):
        await response.write(block)
        sent_mib[request.match_info["name"]] = count
        await asyncio.sleep(0)  # write yields to other requests only if the socket is full
    return response


@routes.get("/sent")
async def report_sent_mib(request: web.Request) -> web.Response:
    return web.json_response(sent_mib)


@routes.get("/echo")
async def echo_messages(request: web.Request) -> web.WebSocketResponse:
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async for message in socket:
        await socket.send_str(message.data)
    return socket


if __name__ == "__main__":
    application = web.Application()
    application.add_routes(routes)
    web.run_app(application, host="127.0.0.1", port=int(os.environ["PORT"]), shutdown_timeout=1)
