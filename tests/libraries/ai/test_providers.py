"""Pydantic AI's real models send the histories of a `Chat` to fakes that have the providers' rules."""

import asyncio
import dataclasses
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import limpet
import pytest
from aiohttp import web
from fake_providers import FakeAnswer, Json, Line, Providers, Refused, encode_event
from limpet.pydantic_ai import Chat, Durability, _turn
from limpet.testing import FakeCluster
from provider_models import create_model
from pydantic_ai import Agent
from pydantic_ai.capabilities import RetryOnModelErrors
from pydantic_ai.messages import ModelResponse, TextPart, ThinkingPart
from scripted_agent import Gate
from test_chat import decide, user

pytestmark = [pytest.mark.anyio, pytest.mark.filterwarnings("ignore:Model .* is deprecated")]
reasoning_providers = pytest.mark.parametrize("provider", ["responses", "anthropic", "gemini"])


class Server:
    """Answers the prompt "pay" or "refund" with a call of this tool, and anything else with text."""

    def __init__(self) -> None:
        self.providers = Providers()
        self.histories: list[list[Line]] = []
        self.refusals: list[str] = []
        self.rate_limits = 0  # the number of requests that get the status 429
        self.paid: list[str] = []
        self.thoughts = ["let me ", "think"]
        self.cut: tuple[int, int] | None = None  # the number of a request, and how many of its events are sent
        self.gate: Gate | None = None  # holds the answer at the cut; without it, the connection breaks

    async def handle(self, request: web.Request) -> web.StreamResponse:
        if self.rate_limits:
            self.rate_limits -= 1
            return web.json_response({"error": {"message": "slow down", "code": 429}}, status=429)
        _, provider = self.providers.find(request.path)
        try:
            self.histories.append(history := provider.read(await request.json()))
        except Refused as refusal:
            self.refusals.append(str(refusal))
            return web.json_response({"error": {"message": str(refusal), "code": 400}}, status=400)
        number, (role, text) = len(self.histories), history[-1]
        calls = [(f"call{number}", text, {"order": "lamp"})] if role == "user" and text in ("pay", "refund") else []
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        for count, event in enumerate(provider.events(FakeAnswer(number, ["\n", "Hello"], calls, self.thoughts))):
            if self.cut == (number, count):
                self.cut = None
                if self.gate:
                    await self.gate.wait()
                assert request.transport
                request.transport.close()
                break
            await response.write(encode_event(event))
        return response


@asynccontextmanager
async def serve(provider: str, *capabilities: Any) -> AsyncIterator[tuple[Server, Any]]:
    server, site = Server(), web.Application()
    site.router.add_post("/{path:.*}", server.handle)
    runner = web.AppRunner(site, handler_cancellation=True, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    model = create_model(provider, f"http://127.0.0.1:{runner.addresses[0][1]}/v1")
    shop, app = Agent(model, capabilities=[*capabilities, Durability()]), limpet.App()

    def pay(order: str) -> str:
        server.paid.append(order)
        return "paid"

    once = {"limpet": {"at_most_once": True}}
    shop.tool_plain(metadata=once)(pay)
    shop.tool_plain(name="refund", metadata=once, requires_approval=True)(pay)

    @app.stateful()
    class Conversation(Chat[dict[str, str]]):
        agent = shop

        async def shorten(self, how: str) -> None:
            turn = await self.history.pop()
            if how == "now":
                self.history.append(next(turn.shortened_forms()))
                return
            messages, turn.messages_json = turn.messages, []
            for message in messages:  # as 0.4.0 has stored it
                if isinstance(message, ModelResponse):
                    parts = [TextPart(part.content) if isinstance(part, TextPart) else part for part in message.parts]
                    kept = [part for part in parts if how == "small" or not isinstance(part, ThinkingPart)]
                    message = dataclasses.replace(message, parts=kept)
                turn.add_messages([message])
            self.history.append(turn)

    try:
        async with asyncio.timeout(120), model, FakeCluster(app):
            yield server, Conversation
    finally:
        await runner.cleanup()


async def say(key: Any, text: str) -> Json:
    return dict(await key.chat({"message": user(text)}))


async def end_at_each_event(server: Server, cls: Any, way: str) -> int:
    """Ends an answer after each number of events in turn, and then continues its conversation."""
    for count in range(1, 100):
        key, gate = cls.key(str(count)), Gate()
        server.cut, server.gate = (len(server.histories) + 1, count), gate if way == "stop" else None
        call = await limpet.start(key.chat, {"message": user("pay")})
        result = asyncio.create_task(call.result())
        reached = asyncio.create_task(gate.reached.wait())
        await asyncio.wait([result, reached], return_when=asyncio.FIRST_COMPLETED)
        reached.cancel()
        if not result.done():
            await asyncio.sleep(0.05)  # the client reads the events so far
            await key.stop(call.run_id)
        await result
        if server.cut:
            return count
        await say(key, "again")
    raise AssertionError


@reasoning_providers
@pytest.mark.parametrize("way", ["stop", "break"])
async def test_an_answer_can_end_after_each_event(provider: str, way: str) -> None:
    async with serve(provider) as (server, cls):
        count = await end_at_each_event(server, cls, way)
    assert server.refusals == [] and count > 5
    assert [history[-1] for history in server.histories].count(("user", "again")) == count - 1
    assert ("assistant", "\nHello") in server.histories[-3]


@pytest.mark.parametrize("provider", ["responses", "anthropic"])
async def test_the_fakes_refuse_stopped_answers_as_they_are_stored(provider: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(_turn, "mend", list)
    async with serve(provider) as (server, cls):
        await end_at_each_event(server, cls, "stop")
    expected = {"responses": "lacks its following item", "anthropic": "ends with thinking"}
    assert expected[provider] in json.dumps(server.refusals)


@reasoning_providers
@pytest.mark.parametrize("how", ["now", "small", "large"])
async def test_a_shortened_turn_is_accepted(provider: str, how: str) -> None:
    async with serve(provider) as (server, cls):
        key, server.thoughts = cls.key("ann"), ["hm " * (1 if how == "small" else 5000)]
        await say(key, "pay")
        await key.shorten(how)
        await say(key, "again")
    assert server.refusals == [] and ("call1", "paid") in server.histories[-1]


@reasoning_providers
async def test_a_complete_answer_keeps_its_reasoning(provider: str) -> None:
    async with serve(provider) as (server, cls):
        asked = await limpet.start(cls.key("ann").chat, {"message": user("refund")})
        assert "error" not in await cls.key("ann").chat({"approvals": [decide(asked.run_id, "call1")]})
        (turn,) = (await limpet.read_list(cls, "ann", "history")).items
    assert server.refusals == [] and turn.messages_for_model() == turn.messages


@reasoning_providers
@pytest.mark.parametrize("tool", ["pay", "refund"])
async def test_the_turn_of_a_cancelled_call_is_accepted(provider: str, tool: str) -> None:
    async with serve(provider) as (server, cls):
        key, server.cut, server.gate = cls.key("ann"), (2, 1), Gate()
        call = await limpet.start(key.chat, {"message": user(tool)})
        if tool == "refund":
            call = await limpet.start(key.chat, {"approvals": [decide(call.run_id, "call1")]})
        await server.gate.reached.wait()
        await call.cancel()
        assert "error" not in await say(key, "again")
    assert server.refusals == [] and server.histories[-1][-2:] == [("call1", "paid"), ("user", "again")]


@reasoning_providers
async def test_the_library_retries_with_the_copy_of_a_real_error(provider: str) -> None:
    async with serve(provider, RetryOnModelErrors(initial_delay=0.001)) as (server, cls):
        server.rate_limits = 1
        assert "error" not in await say(cls.key("ann"), "hello")
    assert (server.rate_limits, len(server.histories)) == (0, 1)
