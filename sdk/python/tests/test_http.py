"""The HTTP client, against a server that answers as nodes do while they fail."""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable

import limpet
import pytest
from aiohttp import test_utils, web
from hatchet_sdk import ClientConfig
from limpet._http import Api


@contextlib.asynccontextmanager
async def serve(handler: Callable[[web.Request], Awaitable[web.Response]]) -> AsyncIterator[Api]:
    async with test_utils.RawTestServer(handler, host="127.0.0.1") as server:
        yield Api(ClientConfig.model_construct(token="secret", server_url=str(server.make_url("/"))))


async def test_stream_resumes_after_its_last_complete_event() -> None:
    long = "é" * 200_000
    answers = [
        web.Response(text=f'event: chunk\nid: 1\ndata: "{long}"\n\n: comment\n\nevent: chunk\nid: 2\ndata: "cut"\n'),
        web.Response(status=503),
        web.Response(text='event: chunk\nid: 2\ndata: "whole"\n\nevent: result\ndata: {}\n\n'),
    ]
    resumed_after = []

    async def handler(request: web.Request) -> web.Response:
        resumed_after.append(request.headers.get("Last-Event-ID"))
        return answers.pop(0)

    async with serve(handler) as api:
        assert [event async for event in api.follow("run")] == [("chunk", long), ("chunk", "whole")]
    assert resumed_after == [None, "1", "1"]


async def test_refusal_is_not_repeated() -> None:
    async def handler(request: web.Request) -> web.Response:
        return web.Response(status=403, text="the role lacks read")

    async with serve(handler) as api:
        with pytest.raises(limpet.ClusterError, match=r"403.*lacks read"):
            await anext(api.follow("run"))


async def test_many_keys_need_several_requests() -> None:
    async def handler(request: web.Request) -> web.Response:
        keys = (await request.json())["keys"]
        assert keys[0] == {"space": "chat", "key": keys[0]["key"], "fence": "7"}
        return web.json_response({"keys": keys[:1]})

    async with serve(handler) as api:
        assert await api.stale_keys("w", "chat", {str(n): 7 for n in range(1001)}) == ["0", "1000"]
