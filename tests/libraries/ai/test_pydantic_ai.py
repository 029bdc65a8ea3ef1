"""`Durability` in a fake cluster, with a model that answers differently each time, and a worker that dies."""

import asyncio
import contextlib
import itertools
import json
import logging
import re
import subprocess
import sys
import warnings
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import limpet
import pytest
from limpet._instances._steps import Steps
from limpet.pydantic_ai import Durability, History, StopOn
from limpet.pydantic_ai._run import RunControl
from limpet.testing import FakeCluster
from pydantic import BaseModel
from pydantic_ai import (
    Agent,
    AgentRunResultEvent,
    ApprovalRequired,
    BinaryImage,
    CancellationToken,
    DeferredToolRequests,
    FilePart,
    ModelMessage,
    ModelResponse,
    ModelRetry,
    PartDeltaEvent,
    PartStartEvent,
    RunCancelled,
    RunContext,
    TextPart,
    TextPartDelta,
    ThinkingPart,
    Tool,
    ToolCallPart,
    ToolFailed,
    ToolReturnPart,
    UserPromptPart,
    capture_run_messages,
)
from pydantic_ai.capabilities import AbstractCapability, ModelFallback, ProcessEventStream, RetryOnModelErrors
from pydantic_ai.exceptions import ModelHTTPError, ModelRateLimitError
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.models import CompletedStreamedResponse
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import AgentInfo, DeltaThinkingPart, DeltaToolCall, FunctionModel
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.toolsets import CombinedToolset, DynamicToolset, FunctionToolset, WrapperToolset
from pydantic_ai.ui.vercel_ai import VercelAIAdapter

pytestmark = pytest.mark.anyio

ONCE = {"limpet": {"at_most_once": True}}
UNKNOWN = "The outcome is unknown"
TIMEOUT = 30  # seconds, for a test that hangs
Body = Callable[[Any], Awaitable[Any]]  # a method's code, which gets the instance


@pytest.fixture(autouse=True)
def no_warnings(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """The log may have only interrupted at-most-once tools, the originals of errors, and replayed cancellations."""
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        yield
    expected = r"and doesn't run again|^the step '.*' has failed|was cancelled in an earlier attempt"
    assert [one.message for one in caplog.get_records("call") if not re.search(expected, one.message)] == []


def results_in(messages: list[ModelMessage]) -> list[str]:
    return [str(part.content) for one in messages for part in one.parts if isinstance(part, ToolReturnPart)]


class Model(FunctionModel):
    """Calls the given tools once, with a new amount and new IDs, and then repeats their results."""

    numbers = itertools.count(100)

    def __init__(self, *tools: str) -> None:
        super().__init__(self.answer, stream_function=self.stream_answer)
        self.tools, self.requests = tools, 0
        self.errors: list[Exception] = []  # each request raises one of these first
        self.after_word: Callable[[str], Awaitable[object]] = lambda _: asyncio.sleep(0)

    async def answer(self, messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
        self.requests += 1
        if self.errors:
            raise self.errors.pop(0)
        number, results = next(self.numbers), results_in(messages[-1:])
        if self.tools and not results:
            return ModelResponse([ToolCallPart(one, {"amount": number}, f"{one}-{number}") for one in self.tools])
        return ModelResponse([TextPart(" ".join([f"answer-{number}", *results, "end"]))])

    async def stream_answer(self, messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[Any]:
        for index, part in enumerate((await self.answer(messages, info)).parts):
            if isinstance(part, ToolCallPart):
                yield {index: DeltaToolCall(part.tool_name, tool_call_id=part.tool_call_id)}
                for character in json.dumps(part.args):
                    yield {index: DeltaToolCall(json_args=character)}
                await self.after_word(part.tool_name)
            else:
                for position, word in enumerate(part.content.split(" ")):
                    yield " " * bool(position) + word
                    await self.after_word(word)


@dataclass
class Bank:
    payments: list[tuple[str, int]] = field(default_factory=list)  # with the ID of the step

    async def pay(self, amount: int) -> str:
        self.payments.append((limpet.step_id(), amount))
        return f"paid-{amount}"

    def tool(self, metadata: dict[str, Any] | None = None) -> Tool[Any]:
        return Tool(self.pay, metadata=metadata)


@dataclass
class Outcome:
    result: Any
    text: str  # that the last attempt has streamed
    steps: list[str]
    attempts: int
    size: int  # of the values of all steps, in characters


def declare(body: Body) -> tuple[limpet.App, Any]:
    app = limpet.App()

    @app.stateful()
    class Support(limpet.Stored[dict[str, Any]]):
        history = History()

        @limpet.method(retries=1)
        async def run(self) -> Any:
            return await body(self)

        @limpet.method(shared=True)
        async def peek(self) -> Any:
            return await body(self)

        async def remind(self) -> None:
            self.timer("run", after="1m").run()

    return app, Support


async def call(body: Body, kill: int | None = None, stored: bool = True, fail: bool = False) -> Outcome:
    """Calls a method. The worker dies at the end of the step with the number `kill`, counted from 0.

    With `fail`, the method fails once at its end, so that its retry gets the steps, but not their errors.
    """
    attempts = 0

    async def attempt(instance: Any) -> Any:
        nonlocal attempts
        attempts += 1
        result = await body(instance)
        if fail and attempts == 1:
            raise RuntimeError("the first attempt fails")
        return result

    app, support = declare(attempt)
    async with asyncio.timeout(TIMEOUT), FakeCluster(app) as cluster:
        if kill is not None:
            cluster.kill_worker_after_step(stored=stored)
            plan, ends = cluster._planned_kill, itertools.count()

            class NthStep(type(plan)):
                def matches(self, record: Any) -> bool:
                    return super().matches(record) and next(ends) == kill

            cluster._planned_kill = NthStep(*plan)
        started = await limpet.start(support.key("ann").run)
        text = ""
        async for chunk in started:
            text = ("" if chunk.restart else text) + chunk.text
        records = cluster._runs[started.run_id][1].steps.records.values()
        steps = [record.name.replace("\0", " > ") for record in records]
        return Outcome(await started.result(), text, steps, attempts, sum(len(record.value) for record in records))


def output_of(agent: Agent[Any, Any], streams: bool = False, **options: Any) -> Body:
    async def body(instance: Any) -> Any:
        handler = {"event_stream_handler": handler_for(instance)} if streams else {}
        return (await agent.run("go", **handler, **options)).output

    return body


def with_receipt(body: Body) -> Body:
    """Takes a step after the body, so that the method has gone on from the errors in it."""

    async def extended(instance: Any) -> Any:
        try:
            return await body(instance)
        finally:
            await limpet.step("receipt", asyncio.sleep, 0, returns=None)

    return extended


def text_of(event: object) -> str:
    if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
        return event.part.content
    if isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
        return event.delta.content_delta
    return ""


def handler_for(instance: Any) -> Any:
    async def handler(ctx: RunContext[Any], events: AsyncIterable[Any]) -> None:
        async for event in events:
            await (instance or ctx.deps).stream(text_of(event))

    return handler


# The ways to run an agent. Each streams the answer's text to `out`, and returns the answer.


async def run(agent: Agent[Any, str], out: Any) -> str:
    await out.stream(output := (await agent.run("go")).output)
    return output


async def handler_of_run(agent: Agent[Any, str], out: Any) -> str:
    return (await agent.run("go", event_stream_handler=handler_for(out))).output


async def handler_of_agent(agent: Agent[Any, str], out: Any) -> str:
    return (await agent.run("go", deps=out)).output


async def handler_of_durability(agent: Agent[Any, str], out: Any) -> str:
    return await handler_of_agent(agent, out)


async def run_stream(agent: Agent[Any, str], out: Any) -> str:
    async with agent.run_stream("go") as result:
        async for text in result.stream_text(delta=True, debounce_by=None):
            await out.stream(text)
        return await result.get_output()


async def run_stream_events(agent: Agent[Any, str], out: Any) -> str:
    async with agent.run_stream_events("go") as events:
        async for event in events:
            await out.stream(text_of(event))
    assert isinstance(event, AgentRunResultEvent)
    return event.result.output


async def iterate(agent: Agent[Any, str], out: Any) -> str:
    async with agent.iter("go") as agent_run:
        async for node in agent_run:
            if Agent.is_model_request_node(node):
                async with node.stream(agent_run.ctx) as events:
                    async for event in events:
                        await out.stream(text_of(event))
    return agent_run.result.output


async def ui_adapter(agent: Agent[Any, str], out: Any) -> str:
    message = {"id": "m", "role": "user", "parts": [{"type": "text", "text": "go"}]}
    request = json.dumps({"trigger": "submit-message", "id": "c", "messages": [message]})
    output = ""
    async for chunk in VercelAIAdapter(agent, VercelAIAdapter.build_run_input(request.encode())).run_stream():
        assert chunk.type != "error", chunk
        if chunk.type == "text-delta":
            output += chunk.delta
            await out.stream(chunk.delta)
    return output


STREAMS = [handler_of_run, handler_of_agent, handler_of_durability, run_stream, run_stream_events, iterate, ui_adapter]
both_forms = pytest.mark.parametrize("streams", [False, True], ids=["whole", "streamed"])


def agent_for(way: Any, model: Model, *tools: Tool[Any]) -> Agent[Any, str]:
    handlers = [ProcessEventStream(handler_for(None))] if way is handler_of_agent else []
    options = {"event_stream_handler": handler_for(None)} if way is handler_of_durability else {}
    return Agent(model, name="support", tools=tools, capabilities=[*handlers, Durability(**options)])


@pytest.mark.parametrize(
    ("way", "metadata"), [(run, None), (run_stream, None), *((way, ONCE) for way in [run, *STREAMS])]
)
async def test_a_worker_can_die_at_each_step(way: Any, metadata: Any, caplog: pytest.LogCaptureFixture) -> None:
    for kill, stored in itertools.product(range(3), [True, False]):
        model, bank = Model("pay"), Bank()
        agent = agent_for(way, model, bank.tool(metadata))
        outcome = await call(lambda instance, agent=agent: way(agent, instance), kill, stored)
        [(step_id, amount)] = set(bank.payments)
        is_in_tool = kill == 1 and not stored
        assert outcome.attempts == 2
        assert outcome.steps == ["support: model 1", f"support: tool pay pay-{amount}", "support: model 2"]
        assert model.requests == 2 + (kill != 1 and not stored)
        assert len(bank.payments) == 1 + (is_in_tool and not metadata)
        assert outcome.text == outcome.result
        if is_in_tool and metadata:
            assert UNKNOWN in outcome.result and step_id in outcome.result and step_id in caplog.text
        else:
            assert f"paid-{amount}" in outcome.result


@pytest.mark.parametrize("way", STREAMS)
async def test_words_are_live_and_a_worker_can_die_between_them(way: Any) -> None:
    model, bank = Model("pay"), Bank()
    agent = agent_for(way, model, bank.tool(ONCE))
    app, support = declare(lambda instance: way(agent, instance))
    waiting: asyncio.Queue[str] = asyncio.Queue()
    blocked = {"pay", "answer"}

    async def block_once(word: str) -> None:
        if (kind := word.split("-")[0]) in blocked:
            blocked.remove(kind)
            waiting.put_nowait(word)
            await asyncio.Future()

    model.after_word = block_once
    async with asyncio.timeout(TIMEOUT), FakeCluster(app) as cluster:
        started = await limpet.start(support.key("ann").run)
        assert await waiting.get() == "pay"
        await cluster.kill_worker()
        assert bank.payments == []
        async with contextlib.aclosing(aiter(started)) as chunks:
            assert (await anext(chunks)).text == await waiting.get()  # while the model still waits
            await cluster.kill_worker()
            assert (await anext(chunks)).restart
            assert "".join([chunk.text async for chunk in chunks]) == await started.result()
    assert (model.requests, len(bank.payments)) == (4, 1)


@pytest.mark.parametrize("way", [run, *STREAMS])
async def test_an_agent_works_where_it_cannot_take_steps(way: Any) -> None:
    class Silent:
        async def stream(self, text: str) -> None:
            pass

    async def pay(amount: int) -> str:
        return "paid"

    agent = agent_for(way, Model("pay"), Tool(pay, metadata=ONCE))
    assert (await way(agent, Silent())).endswith("paid end")
    app, support = declare(lambda instance: way(agent, instance))
    async with FakeCluster(app):
        assert (await support.key("ann").peek()).endswith("paid end")


async def test_a_run_in_a_thread_is_refused_in_a_method_only() -> None:
    agent = Agent(Model(), capabilities=[Durability()])

    def run_sync() -> str:
        with asyncio.Runner() as runner:
            runner.get_loop()
            return agent.run_sync("go").output

    assert (await asyncio.to_thread(run_sync)).endswith("end")
    with pytest.raises(limpet.CallError, match=r"runs in a thread of a method.*await agent\.run"):
        await call(lambda _: limpet.to_thread(run_sync))


@both_forms
async def test_messages_and_ids_are_the_same_in_each_attempt(streams: bool) -> None:
    agent, seen = Agent(Model("pay"), tools=[Bank().tool()], capabilities=[Durability()]), []

    async def body(instance: Any) -> None:
        events = []

        async def handler(_: object, stream: AsyncIterable[Any]) -> None:
            events.extend([event async for event in stream if event.event_kind != "function_tool_result"])

        result = await agent.run("go", event_stream_handler=handler if streams else None)
        responses = [one for one in result.all_messages() if isinstance(one, ModelResponse)]
        seen.append((result.run_id, result.conversation_id, result.usage, responses, events))

    await call(body, fail=True)
    await call(body)
    assert seen[0] == seen[1] and seen[0][0] != seen[2][0]


async def test_a_stream_has_the_events_that_it_has_without_limpet() -> None:
    async def stream(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[Any]:
        if len(messages) == 1:
            for delta in [{"content": "a"}, {"content": "b"}, {"content": "c"}, {"signature": "s"}]:
                yield {0: DeltaThinkingPart(**delta)}
            yield {1: DeltaToolCall("echo", tool_call_id="x"), 2: DeltaToolCall("echo", tool_call_id="y")}
            for piece, index in itertools.product(['{"text"', ":", '"é"}'], [1, 2]):
                yield {index: DeltaToolCall(json_args=piece)}
        for word in ["one", " two", "\n", "\0🙂"]:
            yield word

    agent = Agent(FunctionModel(stream_function=stream), capabilities=[Durability()])
    seen = []

    @agent.tool_plain
    async def echo(text: str) -> str:
        return text

    async def body(_: object) -> None:
        async with agent.run_stream_events("go") as events:
            seen.append([one async for one in events if one.event_kind.startswith(("part", "final"))])

    await body(None)
    await call(body, fail=True)
    assert seen[0] == seen[1] == seen[2]


@pytest.mark.parametrize("kind", ["text", "thinking", "arguments"])
async def test_100_000_tokens_would_fit_into_a_step(kind: str) -> None:
    """Measures 1,000 tokens, because Pydantic AI itself needs more than 10 seconds for 100,000."""

    async def stream(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[Any]:
        deltas = {"thinking": DeltaThinkingPart(content=" tokens"), "arguments": DeltaToolCall(json_args=" tokens")}
        if kind == "arguments":
            yield {0: DeltaToolCall("final_result", '{"amount": 1, "text": "')}
        for _ in range(1000):
            yield " tokens" if kind == "text" else {0: deltas[kind]}
        yield {0: DeltaToolCall(json_args='"}')} if kind == "arguments" else "end"

    agent = Agent(FunctionModel(stream_function=stream), output_type=[str, Refund], capabilities=[Durability()])

    async def body(instance: Any) -> None:
        await output_of(agent, streams=True)(instance)

    assert 7000 < (await call(body)).size < (3 << 20) / 100


async def test_an_image_in_a_stream_is_stored_once() -> None:
    image = BinaryImage(bytes(range(256)) * 8000, media_type="image/png")

    class Painter(WrapperModel):
        @contextlib.asynccontextmanager
        async def request_stream(self, messages: Any, settings: Any, parameters: Any, ctx: Any = None) -> Any:
            response = ModelResponse([ThinkingPart("hm"), FilePart(image), TextPart("here")])
            yield CompletedStreamedResponse(response, model_request_parameters=parameters, replay_events=True)

    agent = Agent(Painter(Model()), capabilities=[Durability()])

    async def body(instance: Any) -> bool:
        return (await agent.run("go", event_stream_handler=handler_for(instance))).response.images == [image]

    assert (await call(body, kill=0)).result


# Tools


@pytest.mark.parametrize("kill", range(1, 5))
async def test_parallel_tools_take_inner_steps_and_stream(kill: int) -> None:
    bank, barrier = Bank(), asyncio.Barrier(2)

    async def meet(amount: int) -> str:
        if not bank.payments:
            await barrier.wait()
        return await bank.pay(amount)

    async def pay(ctx: RunContext[Any], amount: int) -> str:
        await ctx.deps.stream("paying.")
        return await limpet.current_call().step("pay", meet, amount)

    tools = [Tool(pay, name="left"), Tool(pay, name="right")]
    agent = Agent(Model("left", "right"), tools=tools, capabilities=[Durability()])
    outcome = await call(lambda instance: output_of(agent, deps=instance)(instance), kill)
    assert len(set(bank.payments)) == 2 and (kill == 1 or len(bank.payments) == 2)
    assert outcome.result.count("paid") == 2 and outcome.text == "paying.paying."


async def test_a_tool_without_a_step_changes_the_state_and_takes_steps() -> None:
    bank, agent = Bank(), Agent(Model("book"), capabilities=[Durability()])

    @agent.tool(metadata={"limpet": False})
    async def book(ctx: RunContext[Any], amount: int) -> str:
        ctx.deps.state["receipt"] = await limpet.step("pay", bank.pay, amount)
        return "booked"

    async def body(instance: Any) -> str:
        await agent.run("go", deps=instance)
        return instance.state["receipt"]

    outcome = await call(body, kill=2)
    assert outcome.steps == ["agent: model 1", "pay", "agent: model 2"]
    assert [outcome.result] == [f"paid-{amount}" for _, amount in bank.payments]


@pytest.mark.parametrize("options", [True, "no", {"at_most_once": 1}, {"atMostOnce": True}, None])
async def test_bad_metadata_is_refused_before_the_first_request(options: object) -> None:
    agent = Agent(model := Model(), tools=[Bank().tool({"limpet": options})], capabilities=[Durability()])
    with pytest.raises(limpet.CallError, match="metadata \"limpet\" of the tool 'pay' is"):
        await call(output_of(agent))
    assert model.requests == 0


@pytest.mark.parametrize("metadata", [{"at_most_once": True}, {"Limpet": {"at_most_once": True}}])
async def test_at_most_once_in_another_place_is_refused(metadata: Any) -> None:
    agent = Agent(model := Model(), tools=[Bank().tool(metadata)], capabilities=[Durability()])
    with pytest.raises(limpet.CallError, match='outside of the key "limpet"'):
        await call(output_of(agent))
    assert model.requests == 0


async def test_a_tool_that_changes_the_state_learns_the_remedy() -> None:
    agent = Agent(Model("book"), capabilities=[Durability()])

    @agent.tool
    async def book(ctx: RunContext[Any], amount: int) -> None:
        ctx.deps.state["amount"] = amount

    with pytest.raises(limpet.CallError, match=r'needs metadata=."limpet": False'):
        await call(lambda instance: agent.run("go", deps=instance))


async def test_a_tool_call_can_have_any_id() -> None:
    def answer(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
        ids = ["é" * 900 + "a", "é" * 900 + "b", "\0"] if len(messages) < 4 else []  # the second answer repeats them
        return ModelResponse([ToolCallPart("pay", {"amount": 1}, one) for one in ids] or [TextPart("end")])

    bank = Bank()
    await call(output_of(Agent(FunctionModel(answer), tools=[bank.tool()], capabilities=[Durability()])), fail=True)
    assert len(set(bank.payments)) == len(bank.payments) == 6


class Unpicklable(Exception):
    def __init__(self) -> None:
        super().__init__("the bank is down")
        self.connection = object()


class Forgiving(AbstractCapability[Any]):
    async def on_tool_execute_error(self, ctx: Any, *, error: Exception, **_: Any) -> str:
        return f"{isinstance(error, Unpicklable)}:{error}"


@pytest.mark.parametrize("error", [ModelRetry("the bank is down"), Unpicklable()], ids=["retry", "hook"])
@pytest.mark.parametrize("death", [{"fail": True}, {"kill": 1}], ids=str)
async def test_an_error_that_the_model_has_seen_stays(error: Exception, death: Any) -> None:
    errors, seen = [error], []
    agent = Agent(Model("pay"), capabilities=[Forgiving(), Durability()])

    @agent.tool_plain
    async def pay(amount: int) -> str:
        if errors:
            raise errors.pop()
        return "paid"

    async def body(_: object) -> None:
        seen.append((await agent.run("go")).all_messages()[2].parts[0].content)

    await call(body, **death)
    assert len(set(seen)) == 1 and seen[0] in ("the bank is down", "True:the bank is down")


@pytest.mark.parametrize("metadata", [None, ONCE], ids=["ordinary", "once"])
async def test_a_retry_repeats_a_failed_tool_unless_it_is_at_most_once(metadata: Any) -> None:
    model, amounts = Model("pay"), []
    agent = Agent(model, capabilities=[Durability()])

    @agent.tool_plain(metadata=metadata)
    def pay(amount: int) -> str:
        amounts.append(amount)
        if len(amounts) == 1:
            raise Unpicklable
        return "paid"

    if metadata:
        with pytest.raises(limpet.CallError, match="the bank is down"):
            await call(output_of(agent))
        assert (len(amounts), model.requests) == (1, 1)
    else:
        assert "paid" in (await call(output_of(agent))).result
        assert amounts[0] == amounts[1] and model.requests == 2


@pytest.mark.parametrize("metadata", [None, {"limpet": False}], ids=["with a step", "without a step"])
async def test_a_failed_tool_does_not_cancel_a_parallel_payment(metadata: Any) -> None:
    bank, paying, kept = Bank(), asyncio.Event(), []
    agent = Agent(Model("pay", "look"), capabilities=[Durability()])

    @agent.tool_plain(metadata=ONCE)
    async def pay(amount: int) -> str:
        paying.set()
        await asyncio.sleep(0.02)
        return await bank.pay(amount)

    @agent.tool_plain(metadata=metadata)
    async def look(amount: int) -> str:
        await paying.wait()
        if not kept:
            raise Unpicklable
        return "seen"

    async def body(_: object) -> str:
        with capture_run_messages() as messages:
            try:
                return (await agent.run("go")).output
            finally:
                kept.append(results_in(messages))

    result = (await call(body)).result
    [(_, amount)] = bank.payments
    assert f"paid-{amount} seen" in result and kept[0] == [f"paid-{amount}"]


@pytest.mark.parametrize("way", ["kill", "cancel"])
async def test_the_end_of_an_attempt_interrupts_a_payment(way: str) -> None:
    paying, cancelled = asyncio.Event(), asyncio.Event()
    agent = Agent(Model("pay"), capabilities=[Durability()])

    @agent.tool_plain(metadata=ONCE)
    async def pay(amount: int) -> None:
        try:
            paying.set()
            await asyncio.Future()
        finally:
            cancelled.set()

    app, support = declare(output_of(agent))
    async with asyncio.timeout(TIMEOUT), FakeCluster(app) as cluster:
        started = await limpet.start(support.key("ann").run)
        await paying.wait()
        await (cluster.kill_worker() if way == "kill" else started.cancel())
        await cancelled.wait()
        assert way == "cancel" or UNKNOWN in await started.result()


async def test_a_tool_returns_the_json_form_of_its_result() -> None:
    image, seen = BinaryImage(b"\xff\0", media_type="image/png"), []
    agent = Agent(Model("look"), capabilities=[Durability()])

    @agent.tool_plain
    async def look(amount: int) -> Any:
        return [Refund(amount=1), timedelta(days=1), image, (2**70, 0.1), float("nan")]

    async def body(_: object) -> None:
        seen.append((await agent.run("go")).all_messages()[2].parts[0].content)

    await call(body, fail=True)
    assert seen == [[{"amount": 1}, "P1D", image, [2**70, 0.1], None]] * 2


def mcp_toolset(bank: Bank, **options: Any) -> Any:
    from fastmcp.server import FastMCP

    server = FastMCP("bank")

    @server.tool
    def pay(amount: int) -> str:
        bank.payments.append(("", amount))
        return f"paid-{amount}"

    return MCPToolset(server, **options).with_metadata(**ONCE)


TOOLSETS = {
    "function": lambda bank: FunctionToolset([bank.tool(ONCE)], id="bank"),
    "dynamic": lambda bank: DynamicToolset(lambda _: FunctionToolset([bank.tool(ONCE)]), id="bank"),
    "mcp": lambda bank: mcp_toolset(bank, id="bank"),
    "function without an ID": lambda bank: FunctionToolset([bank.tool(ONCE)]),
    "mcp without an ID": mcp_toolset,
}


@pytest.mark.parametrize(
    ("kind", "owner"), [*((kind, "run") for kind in TOOLSETS), *((kind, "agent") for kind in list(TOOLSETS)[:3])]
)
async def test_the_tools_of_all_toolsets_are_steps(kind: str, owner: str) -> None:
    for stored in True, False:
        bank, model = Bank(), Model("pay")
        toolsets = {owner: [TOOLSETS[kind](bank)]}
        agent = Agent(model, toolsets=toolsets.get("agent"), capabilities=[Durability()])
        kill = 1 if kind == "function" else 2  # the others have a step for the list of tools
        outcome = await call(output_of(agent, toolsets=toolsets.get("run")), kill, stored)
        assert (len(bank.payments), model.requests) == (1, 2)
        assert ("paid" if stored else UNKNOWN) in outcome.result


@dataclass
class Adding(AbstractCapability[Any]):
    toolset: Any

    def get_wrapper_toolset(self, toolset: Any) -> Any:
        return CombinedToolset([toolset, self.toolset]).prefixed("my")


@pytest.mark.parametrize("owner", ["agent", "run"])
@pytest.mark.parametrize("kind", ["function", "function without an ID"])
async def test_the_toolsets_that_a_capability_adds_are_steps(kind: str, owner: str) -> None:
    bank = Bank()
    added = {owner: [Adding(TOOLSETS[kind](bank))]}
    agent = Agent(Model("my_pay"), capabilities=[*added.get("agent", []), Durability()])
    outcome = await call(output_of(agent, capabilities=added.get("run")), 1 if kind == "function" else 2, stored=False)
    assert len(bank.payments) == 1 and UNKNOWN in outcome.result


async def test_a_tool_that_can_take_no_step_cannot_be_at_most_once() -> None:
    bank, model = Bank(), Model("pay")

    class OwnTool(WrapperToolset[Any]):
        async def get_tools(self, ctx: Any) -> Any:
            return await FunctionToolset([bank.tool(ONCE)]).get_tools(ctx)

    class Wrapping(AbstractCapability[Any]):
        def get_wrapper_toolset(self, toolset: Any) -> Any:
            return OwnTool(toolset)

    agent = Agent(model, capabilities=[Wrapping(), Durability()])
    with pytest.raises(limpet.CallError, match="the tool 'pay' has at_most_once, but it can't take a step"):
        await call(output_of(agent))
    assert model.requests == 0


@pytest.mark.parametrize("owner", ["tool", "toolset", "agent"])
async def test_an_at_most_once_tool_that_times_out_has_an_unknown_outcome(owner: str, caplog: Any) -> None:
    bank, timeouts = Bank(), {owner: 0.01}

    async def pay(amount: int) -> None:
        await bank.pay(amount)
        await asyncio.Future()

    tools = [Tool(pay, metadata=ONCE, timeout=timeouts.get("tool"))]
    options = (
        {"toolsets": [FunctionToolset(tools, id="bank", timeout=0.01)]} if owner == "toolset" else {"tools": tools}
    )
    agent = Agent(Model("pay"), tool_timeout=timeouts.get("agent"), capabilities=[Durability()], **options)
    result = (await call(output_of(agent), fail=True)).result
    [(step_id, _)] = bank.payments
    assert UNKNOWN in result and step_id in result and step_id in caplog.text


@pytest.mark.parametrize("kind", ["function", "dynamic", "function without an ID"])
@pytest.mark.parametrize("failure", ["ModelRetry", "ValidationError", "ToolFailed"])
async def test_only_tool_failed_is_a_definite_failure_of_an_at_most_once_tool(kind: str, failure: str) -> None:
    class BrokenBank(Bank):
        async def pay(self, amount: int) -> str:
            await super().pay(amount)
            if failure == "ValidationError":
                Refund.model_validate({})
            raise ToolFailed("the card has timed out") if failure == "ToolFailed" else ModelRetry("the line is dead")

    bank = BrokenBank()
    agent = Agent(Model("pay"), capabilities=[Durability()])
    result = (await call(output_of(agent, toolsets=[TOOLSETS[kind](bank)]), fail=True)).result
    assert len(bank.payments) == 1 and (UNKNOWN in result) == (failure != "ToolFailed")
    assert {"ModelRetry": "the line is dead", "ValidationError": "Refund", "ToolFailed": "the card"}[failure] in result


async def test_an_error_of_an_mcp_server_has_an_unknown_outcome() -> None:
    from fastmcp.exceptions import ToolError
    from fastmcp.server import FastMCP

    server = FastMCP("bank")

    @server.tool
    def pay(amount: int) -> str:
        raise ToolError("no receipt", log_level=logging.DEBUG)

    toolset = MCPToolset(server, id="bank").with_metadata(**ONCE)
    agent = Agent(Model("pay"), toolsets=[toolset], capabilities=[Durability()])
    result = (await call(output_of(agent))).result
    assert UNKNOWN in result and "no receipt" in result


@pytest.mark.parametrize("owner", ["agent", "run"])
async def test_the_model_can_correct_the_arguments_of_a_dynamic_at_most_once_tool(owner: str) -> None:
    def answer(messages: list[ModelMessage], _: AgentInfo) -> ModelResponse:
        number = len(messages) // 2
        return ModelResponse([ToolCallPart("pay", {"amount": ["many", 7][number]}) if number < 2 else TextPart("ok")])

    bank = Bank()
    toolsets = {owner: [DynamicToolset(lambda _: FunctionToolset([bank.tool()]), id="bank").with_metadata(**ONCE)]}
    agent = Agent(FunctionModel(answer), toolsets=toolsets.get("agent"), capabilities=[Durability()])

    async def body(_: object) -> Any:
        result = await agent.run("go", toolsets=toolsets.get("run"), capabilities=[control := RunControl()])
        return control.begun, UNKNOWN in str(result.all_messages())

    assert (await call(body, fail=True)).result == [["pay"], False]
    assert [amount for _, amount in bank.payments] == [7]


@both_forms
async def test_steps_keep_the_key_that_marks_bytes(streams: bool) -> None:
    value = {"$limpet.bytes": "?", "$$limpet.bytes": 1}

    class Odd(WrapperModel):
        async def request(self, messages: Any, *_: Any) -> ModelResponse:
            return ModelResponse([TextPart("ok") if messages[1:] else ToolCallPart("echo", {"value": value})])

        @contextlib.asynccontextmanager
        async def request_stream(self, messages: Any, settings: Any, parameters: Any, *_: Any) -> AsyncIterator[Any]:
            response = await self.request(messages)
            yield CompletedStreamedResponse(response, model_request_parameters=parameters, replay_events=True)

    agent, seen = Agent(Odd(Model()), capabilities=[Durability()]), []

    @agent.tool_plain(metadata=ONCE)
    def echo(value: Any) -> Any:
        return value

    async def body(instance: Any) -> None:
        result = await agent.run("go", event_stream_handler=handler_for(instance) if streams else None)
        seen.append(result.all_messages()[2].parts[0].content)

    await call(body, fail=True)
    assert seen == [value, value]


@pytest.mark.parametrize("problem", ["no JSON", "too large", "invalid answer"])
async def test_an_at_most_once_tool_without_a_usable_result_pays_once(problem: str) -> None:
    bank, outputs = Bank(), []
    agent = Agent(Model("pay"), capabilities=[Durability()])

    @agent.tool_plain(metadata=ONCE)
    def pay(amount: int) -> Any:
        bank.payments.append((limpet.step_id(), amount))
        if problem == "invalid answer":
            Refund.model_validate({})
        return {"no JSON": object(), "too large": "x" * (4 << 20)}[problem]

    async def body(_: object) -> None:
        try:
            outputs.append((await agent.run("go")).output)
        except Exception as error:
            outputs.append(str(error))

    await call(body, fail=True)
    assert len(bank.payments) == 1 and outputs[0] == outputs[1]
    assert {"no JSON": "Unable to serialize", "too large": "too large"}.get(problem, bank.payments[0][0]) in outputs[0]


@pytest.mark.parametrize("kill", range(4))
async def test_an_approved_tool_runs_once(kill: int) -> None:
    bank, model, begun = Bank(), Model("pay"), []
    agent = Agent(model, output_type=[str, DeferredToolRequests], capabilities=[Durability()])

    @agent.tool(metadata=ONCE)
    async def pay(ctx: RunContext[Any], amount: int) -> str:
        if not ctx.tool_call_approved:
            raise ApprovalRequired
        return await bank.pay(amount)

    async def body(_: object) -> str:
        first, second = RunControl(), RunControl()
        asked = await agent.run("go", capabilities=[first])
        approved = asked.output.build_results(approve_all=True)
        history = asked.all_messages()
        result = await agent.run(message_history=history, deferred_tool_results=approved, capabilities=[second])
        begun[:] = first.begun, second.begun
        return result.output

    assert "paid" in (await call(body, kill)).result
    assert (len(bank.payments), model.requests, begun) == (1, 2, [[], ["pay"]])


class Refund(BaseModel):
    amount: int


@both_forms
async def test_structured_output_and_output_functions(streams: bool) -> None:
    bank = Bank()

    async def refund(amount: int) -> Refund:  # an output function runs in the method
        await limpet.step("pay", bank.pay, amount)
        return Refund(amount=amount)

    for output_type in Refund, refund:
        model = Model("final_result")
        agent = Agent(model, output_type=output_type, capabilities=[Durability()])

        async def body(instance: Any, agent: Any = agent) -> int:
            if not streams:
                return (await agent.run("go")).output.amount
            async with agent.run_stream("go") as result:
                return (await result.get_output()).amount

        outcome = await call(body, fail=True)
        assert model.requests == 1
    assert [amount for _, amount in bank.payments] == [outcome.result]


@pytest.mark.parametrize("kill", range(6))
async def test_a_sub_agent_takes_inner_steps_and_reports_its_usage_and_payments(kill: int) -> None:
    bank, outer, inner = Bank(), Model("delegate"), Model("pay")
    cashier = Agent(inner, name="cashier", tools=[bank.tool(ONCE)], capabilities=[Durability()])
    agent = Agent(outer, name="support", capabilities=[Durability()])

    @agent.tool
    async def delegate(ctx: RunContext[Any], amount: int) -> str:
        return (await cashier.run("pay", usage=ctx.usage)).output

    async def body(_: object) -> Any:
        result = await agent.run("go", capabilities=[control := RunControl()])
        return result.usage.requests, result.usage.tool_calls, control.begun

    outcome = await call(body, kill)
    assert outcome.result == [4, 2, ["delegate"]]
    assert (outer.requests, inner.requests, len(bank.payments)) == (2, 2, 1)
    assert outcome.steps[1].startswith("1:support: tool delegate") and outcome.steps[1].endswith("cashier: model 1")


# Errors of models


def rate_limit(seconds: float = 0) -> Exception:
    return ModelHTTPError.for_category(ModelRateLimitError, status_code=429, model_name="m", retry_after=seconds)


@both_forms
async def test_an_error_of_the_model_keeps_its_type_and_a_retry_asks_again(streams: bool) -> None:
    model, caught = Model(), []
    model.errors = [error := rate_limit()]
    agent = Agent(model, capabilities=[Durability()])

    async def body(instance: Any) -> str:
        try:
            return await output_of(agent, streams)(instance)
        except Exception as failure:
            caught.append(failure)
            raise

    assert (await call(body)).result.endswith("end")
    [copy] = caught
    assert copy is not error and (type(copy), copy.status_code, copy.retry_after) == (type(error), 429, 0)
    assert model.requests == 2


@both_forms
@pytest.mark.parametrize("kind", ["model", "capability", "retry"])
async def test_a_later_attempt_gets_the_error_that_a_fallback_has_handled(kind: str, streams: bool) -> None:
    for death in [{"fail": True}, {"kill": 0}, {"kill": 1}, {"kill": 2}]:
        first, second, bank = Model("pay"), Model("pay"), Bank()
        first.errors = [rate_limit()]
        model = FallbackModel(first, second) if kind == "model" else first
        handlers = {"capability": [ModelFallback(second)], "retry": [RetryOnModelErrors(initial_delay=0.001)]}
        agent = Agent(model, tools=[bank.tool()], capabilities=[*handlers.get(kind, []), Durability()])
        outcome = await call(output_of(agent, streams), **death)
        assert (first.requests + second.requests, len(bank.payments)) == (3, 1)
        assert f"paid-{bank.payments[0][1]}" in outcome.result


@both_forms
async def test_a_later_attempt_does_not_repeat_a_request_that_has_timed_out(streams: bool) -> None:
    attempts = itertools.count()

    async def answer(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
        return ModelResponse([TextPart("late")]) if attempt else await asyncio.Future()

    async def stream(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[str]:
        yield (await answer(messages, info)).text

    slow, other = FunctionModel(answer, stream_function=stream, settings={"request_timeout": 0.05}), Model()
    agent = Agent(slow, capabilities=[ModelFallback(other), Durability()])

    async def body(instance: Any) -> str:
        nonlocal attempt
        attempt = next(attempts)
        return await output_of(agent, streams)(instance)

    attempt = 0
    assert (await call(body, fail=True)).result.startswith("answer") and other.requests == 1


async def test_a_request_that_times_out_before_it_is_sent_stays_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    first, second, loads = Model(), Model(), itertools.count()
    confirm = Steps._confirm

    async def confirm_late(steps: Steps) -> None:
        await (confirm(steps) if next(loads) else asyncio.Future())

    monkeypatch.setattr(Steps, "_confirm", confirm_late)
    agent = Agent(first, capabilities=[ModelFallback(second), Durability()])
    first._settings, outputs = {"request_timeout": 0.01}, []

    async def body(_: object) -> None:
        outputs.append((await agent.run("go")).output)

    await call(body, fail=True)
    assert outputs[0] == outputs[1] and (first.requests, second.requests) == (0, 1)


@pytest.mark.parametrize("culprit", ["model", "handler"])
async def test_a_retry_asks_again_after_an_error_in_the_middle_of_a_stream(culprit: str) -> None:
    model, errors = Model(), [rate_limit()]
    agent = Agent(model, capabilities=[Durability()])

    async def after_word(word: str) -> None:
        if errors and culprit == "model":
            raise errors.pop()
        if model.requests == 1:
            await asyncio.Future()

    async def handler(ctx: RunContext[Any], events: AsyncIterable[Any]) -> None:
        async for event in events:
            await ctx.deps.stream(text_of(event))
            if errors and culprit == "handler":
                raise errors.pop()

    async def body(instance: Any) -> str:
        return (await agent.run("go", deps=instance, event_stream_handler=handler)).output

    model.after_word = after_word
    outcome = await call(body)
    assert outcome.text == outcome.result and outcome.result.endswith("end") and model.requests == 2


async def test_a_stored_error_of_the_model_has_its_classes_and_attributes() -> None:
    first, second, seen = Model(), Model(), []
    first.errors, second.errors = [rate_limit()], [rate_limit()]

    class Apologizing(AbstractCapability[Any]):
        async def on_model_request_error(self, ctx: Any, *, request_context: Any, error: Any) -> ModelResponse:
            seen.append([type(error), *((type(one), one.status_code, str(one)) for one in error.exceptions)])
            return ModelResponse([TextPart("sorry")])

    agent = Agent(FallbackModel(first, second), capabilities=[Apologizing(), Durability()])
    assert (await call(with_receipt(output_of(agent)), fail=True)).result == "sorry"
    assert seen[0] == seen[1] and first.requests == 1


async def test_a_retry_asks_all_models_again_if_all_have_failed() -> None:
    first, second = Model(), Model()
    first.errors, second.errors = [rate_limit()], [rate_limit()]
    await call(with_receipt(output_of(Agent(first, capabilities=[ModelFallback(second), Durability()]))))
    assert (first.requests, second.requests) == (2, 1)


@pytest.mark.parametrize("has_step", [False, True])
async def test_a_retry_runs_a_failed_tool_and_the_tool_that_it_has_cancelled(has_step: bool) -> None:
    looking, errors = asyncio.Event(), [Unpicklable()]
    agent = Agent(model := Model("look", "check"), capabilities=[Durability()])

    async def wait() -> str:
        if not looking.is_set():
            looking.set()
            await asyncio.Future()
        return "seen"

    @agent.tool_plain(metadata=None if has_step else {"limpet": False})
    async def look(amount: int) -> str:
        return await limpet.step("wait", wait)

    @agent.tool_plain
    async def check(amount: int) -> str:
        await looking.wait()
        if errors:
            raise errors.pop()
        return "checked"

    assert "seen checked" in (await call(with_receipt(output_of(agent)))).result and model.requests == 2


async def test_a_handled_error_stays_although_a_later_error_ends_the_run() -> None:
    model, tries = Model("pay"), []
    agent = Agent(model, capabilities=[Forgiving(), Durability()])

    @agent.tool_plain
    async def pay(amount: int) -> str:
        tries.append(amount)
        model.errors.append(rate_limit())
        raise Unpicklable

    assert "the bank is down" in (await call(with_receipt(output_of(agent)))).result
    assert (len(tries), model.requests) == (1, 3)


@pytest.mark.parametrize("death", [{"fail": True}, {"kill": 0}], ids=str)
async def test_a_run_that_the_method_has_given_up_does_not_pay_in_a_later_attempt(death: Any) -> None:
    model, bank = Model("pay"), Bank()
    model.after_word = lambda _: asyncio.Future() if model.requests == 1 else asyncio.sleep(0)
    agent = agent_for(None, model, bank.tool())

    async def body(instance: Any) -> str:
        async def give_up(ctx: RunContext[Any], events: AsyncIterable[Any]) -> None:
            async for _ in events:
                if not limit.expired():
                    limit.reschedule(0)

        try:
            async with asyncio.timeout(None) as limit:
                return (await agent.run("go", event_stream_handler=give_up)).output
        except TimeoutError:
            return await limpet.step("wallet", bank.pay, 1)

    assert (await call(body, **death)).result == "paid-1" and (len(bank.payments), model.requests) == (1, 1)


async def test_a_method_can_go_on_after_an_error_in_a_long_stream() -> None:
    async def stream(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[str]:
        yield "x" * 1_200_000
        raise rate_limit()

    async def body(instance: Any) -> None:
        with pytest.raises(ModelRateLimitError):
            await output_of(Agent(FunctionModel(stream_function=stream), capabilities=[Durability()]), True)(instance)

    await call(with_receipt(body), fail=True)


async def test_the_copy_of_an_error_has_no_credentials() -> None:
    model = Model()
    model.errors = [ConnectionError("no answer from https://models.invalid/v1?key=swordfish")]

    async def body(instance: Any) -> None:
        with pytest.raises(ConnectionError, match=r"v1\?key=\*\*\*$") as caught:
            await output_of(Agent(model, capabilities=[Durability()]))(instance)
        assert caught.value.__cause__ is None

    await call(with_receipt(body), kill=0)
    assert model.requests == 1


@both_forms
async def test_any_model_and_the_wrappers_of_capabilities_run_in_the_step(streams: bool) -> None:
    other, replacement = Model(), Model()

    class Redirecting(WrapperModel):
        async def request(self, *arguments: Any) -> Any:
            return await replacement.request(*arguments)

    class Redirect(AbstractCapability[Any]):
        def get_wrapper_model(self, model: Any) -> Any:
            return Redirecting(model)

    agent = Agent(Model(), capabilities=[Redirect(), Durability()])
    assert (await call(output_of(agent, streams, model=other), fail=True)).steps == ["agent: model 1"]
    assert (other.requests, replacement.requests) == (streams, not streams)


# Several runs and calls


def echo_agent() -> tuple[Agent[Any, str], list[str]]:
    prompts: list[str] = []

    async def answer(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
        [prompt] = [part.content for part in messages[0].parts if isinstance(part, UserPromptPart)]
        prompts.append(prompt)
        await asyncio.sleep(0)
        return ModelResponse([TextPart(prompt)])

    return Agent(FunctionModel(answer), capabilities=[Durability()]), prompts


@pytest.mark.parametrize("is_parallel", [False, True])
async def test_two_runs_of_an_agent_have_their_own_steps(is_parallel: bool) -> None:
    agent, prompts = echo_agent()

    async def body(_: object) -> list[str]:
        runs = [agent.run("a"), agent.run("b")]
        results = await asyncio.gather(*runs) if is_parallel else [await one for one in runs]
        assert results[0].run_id != results[1].run_id
        return [result.output for result in results]

    outcome = await call(body, fail=True)
    assert outcome.result == prompts == ["a", "b"]
    assert outcome.steps == ["agent: model 1", "agent #2: model 1"]


@pytest.mark.parametrize("has_steps", [False, True])
async def test_parallel_runs_that_start_in_another_order_never_swap_their_answers(has_steps: bool) -> None:
    (agent, _), orders = echo_agent(), iter(["ab", "ba"])

    async def ask(prompt: str) -> str:
        return (await agent.run(prompt)).output

    async def body(_: object) -> list[str]:
        runs = [limpet.step(one, ask, one) if has_steps else ask(one) for one in next(orders)]
        return await asyncio.gather(*runs)

    if has_steps:
        assert (await call(body, fail=True)).result == ["b", "a"]
    else:
        with pytest.raises(limpet.CallError, match="start each parallel run in a step"):
            await call(body, fail=True)


@pytest.mark.parametrize("is_parallel", [False, True])
async def test_a_prompt_can_contain_the_time(is_parallel: bool) -> None:
    (agent, prompts), clock = echo_agent(), itertools.count()

    async def body(_: object) -> list[str]:
        runs = [agent.run(f"{one} at {next(clock)}") for one in "ab"]
        return [one.output for one in (await asyncio.gather(*runs) if is_parallel else [await run for run in runs])]

    assert (await call(body, fail=True)).result == prompts == ["a at 0", "b at 1"]


async def test_the_tries_of_a_timer_share_their_steps() -> None:
    model, bank, run_ids = Model("pay"), Bank(), []
    agent = Agent(model, tools=[bank.tool(ONCE)], capabilities=[Durability()])

    async def body(_: object) -> None:
        run_ids.append((await agent.run("go")).run_id)
        if len(run_ids) < 4:
            raise RuntimeError("not yet")

    app, support = declare(body)
    async with FakeCluster(app) as cluster:
        await support.key("ann").remind()
        await cluster.advance(timedelta(hours=1))
    assert (len(run_ids), len(set(run_ids)), model.requests, len(bank.payments)) == (4, 1, 2, 1)


async def test_a_run_stays_in_its_call_if_a_shared_queue_continues_it() -> None:
    jobs: asyncio.Queue[tuple[Any, asyncio.Future[Any]]] = asyncio.Queue()
    consumers: list[asyncio.Task[None]] = []
    agent, calls = Agent(Model("pay"), capabilities=[Durability()]), {}

    @agent.tool
    async def pay(ctx: RunContext[str], amount: int) -> str:
        calls[ctx.deps] = limpet.current_call_id()
        return "paid"

    async def consume() -> None:
        while True:
            job, done = await jobs.get()
            done.set_result(await job)

    async def body(instance: Any) -> str:
        consumers[:] = consumers or [asyncio.create_task(consume())]  # it keeps the context of the first call
        async with agent.iter("go", deps=instance.key) as agent_run:
            node = agent_run.next_node
            while not Agent.is_end_node(node):
                jobs.put_nowait((agent_run.next(node), done := asyncio.Future()))
                node = await done
        return limpet.current_call_id()

    app, support = declare(body)
    async with asyncio.timeout(TIMEOUT), FakeCluster(app):
        ids = await asyncio.gather(support.key("ann").run(), support.key("bob").run())
        ids.append(await support.key("cat").run())
    consumers[0].cancel()
    assert calls == dict(zip(["ann", "bob", "cat"], ids, strict=True))


# Stop


def stoppable(agent: Agent[Any, str], controls: list[RunControl], streams: bool = True) -> Body:
    async def body(instance: Any) -> Any:
        controls.append(RunControl())
        with pytest.raises(RunCancelled) as stopped:
            await output_of(agent, streams, capabilities=controls[-1:])(instance)
        parts = [part for one in stopped.value.new_messages() for part in one.parts]
        return [part.tool_name if isinstance(part, ToolCallPart) else part.content for part in parts]

    return body


@pytest.mark.parametrize("death", [{}, {"kill": 0}, {"fail": True}], ids=str)
@pytest.mark.parametrize("tools", [(), ("pay",)], ids=["text", "tool"])
async def test_stop_ends_a_silent_stream_and_keeps_its_text(tools: Any, death: Any) -> None:
    model, bank, controls = Model(*tools), Bank(), []

    async def stop(word: str) -> None:
        controls[0].stop()
        await asyncio.Future()

    model.after_word = stop
    outcome = await call(stoppable(Agent(model, tools=[bank.tool()], capabilities=[Durability()]), controls), **death)
    assert outcome.result == (["go"] if tools else ["go", outcome.text])
    assert outcome.text.startswith("answer") != bool(tools)
    assert (model.requests, bank.payments) == (1, [])


@both_forms
async def test_stop_ends_a_request_that_has_no_answer_yet(streams: bool) -> None:
    controls: list[RunControl] = []

    class Mute(Model):
        async def answer(self, messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
            controls[0].stop()
            return await asyncio.Future()

    outcome = await call(stoppable(Agent(Mute(), capabilities=[Durability()]), controls, streams), kill=0)
    assert outcome.result == ["go"] and outcome.attempts == 2


@both_forms
async def test_stop_lets_a_tool_finish_and_sends_no_further_request(streams: bool) -> None:
    model, controls = Model("pay"), []
    agent = Agent(model, capabilities=[Durability()])

    @agent.tool_plain(metadata=ONCE)
    async def pay(amount: int) -> str:
        controls[0].stop()
        await asyncio.sleep(0.01)
        return "paid"

    outcome = await call(stoppable(agent, controls, streams), kill=2)
    assert (outcome.result, model.requests) == (["go", "pay", "paid"], 1)
    assert [control.begun for control in controls] == [["pay"], ["pay"]]


@pytest.mark.parametrize("death", [{}, {"fail": True}], ids=str)
async def test_stop_ends_the_pause_before_another_try(death: Any) -> None:
    model, controls = Model(), []
    model.errors = [rate_limit(3600)]

    class Stopping(Durability):
        async def durable_sleep(self, seconds: float) -> None:
            asyncio.get_running_loop().call_soon(controls[0].stop)
            await super().durable_sleep(seconds)

    agent = Agent(model, capabilities=[RetryOnModelErrors(max_delay=3600), Stopping()])
    assert (await call(stoppable(agent, controls, streams=False), **death)).result == ["go"]
    assert model.requests == 1


async def test_a_node_whose_stream_is_left_pays_once() -> None:
    model, bank = Model("pay"), Bank()
    agent = agent_for(None, model, bank.tool())

    async def body(_: object) -> str:
        async with agent.iter("go") as agent_run:
            async for node in agent_run:
                if Agent.is_model_request_node(node):
                    async with node.stream(agent_run.ctx) as events:
                        async for event in events:
                            if event.event_kind in ("part_end", "final_result"):
                                break
        return agent_run.result.output

    assert (await call(with_receipt(body), fail=True)).result.startswith("answer")
    assert (model.requests, len(bank.payments)) == (2, 1)


async def test_cancelling_a_stream_stores_its_text() -> None:
    model, texts = Model(), []
    model.after_word = lambda _: asyncio.Future()
    agent = Agent(model, capabilities=[Durability()])

    async def body(_: object) -> None:
        async with agent.run_stream("go") as result:
            async for text in result.stream_text(delta=True, debounce_by=None):
                texts.append(text)
                await result.cancel()
                break

    assert (await call(body, fail=True)).steps == ["agent: model 1"]
    assert texts[0] == texts[1] and model.requests == 1


async def test_leaving_a_stream_ends_the_request_and_stores_nothing() -> None:
    model = Model()
    model.after_word = lambda _: asyncio.Future()
    agent = Agent(model, capabilities=[Durability()])

    async def body(_: object) -> None:
        with contextlib.suppress(KeyError):
            async with agent.run_stream("go"):
                raise KeyError

    assert (await call(body)).steps == []


async def test_a_cancelled_call_stores_no_partial_answer(caplog: pytest.LogCaptureFixture) -> None:
    model = Model()
    model.after_word = lambda _: asyncio.Future()
    app, support = declare(output_of(Agent(model, capabilities=[Durability()]), streams=True))
    async with asyncio.timeout(TIMEOUT), FakeCluster(app) as cluster:
        started = await limpet.start(support.key("ann").run)
        async for _ in started:
            await started.cancel()
        await cluster.release(support, "ann")  # waits for the end of the method
        steps = cluster._runs[started.run_id][1].steps
    assert steps.records == {}
    assert "'agent: model 1' was cancelled" in caplog.text
    caplog.clear()


@pytest.mark.parametrize("death", [{}, {"kill": 2}, {"fail": True}], ids=str)
@pytest.mark.parametrize("moment", ["tool", "answer"])
@pytest.mark.parametrize("way", ["history", "by hand"])
async def test_a_token_stops_a_run(way: str, moment: str, death: Any) -> None:
    model, tokens = Model("pay"), []
    agent = Agent(model, capabilities=[Durability()])

    @agent.tool_plain(metadata=ONCE)
    def pay(amount: int) -> str:
        if moment == "tool":
            tokens[0].cancel()
        return "paid"

    async def stop(word: str) -> None:
        if word != "pay":
            tokens[0].cancel()
            await asyncio.Future()

    async def body(instance: Any) -> Any:
        tokens.append(token := CancellationToken())
        with pytest.raises(RunCancelled) as stopped:
            if way == "history":
                await instance.history.run(agent, "go", cancellation_token=token)
            else:
                await output_of(agent, streams=True, capabilities=[StopOn(token)])(instance)
        if way != "history":
            await instance.history.add(stopped.value.new_messages())
        parts = [part for one in await instance.history.messages() for part in one.parts]
        return [part.tool_name if isinstance(part, ToolCallPart) else part.content for part in parts]

    model.after_word = stop
    outcome = await call(body, **death)
    assert outcome.result == ["go", "pay", "paid", *([outcome.text] if moment == "answer" else [])]
    assert model.requests == 1 + (moment == "answer")


@pytest.mark.parametrize("is_early", [False, True])
async def test_stop_on_cancels_a_run_outside_of_a_method(is_early: bool) -> None:
    model, token = Model(), CancellationToken()

    async def stop(word: str) -> None:
        token.cancel()
        await asyncio.Future()

    model.after_word = stop
    if is_early:
        token.cancel()
    agent = Agent(model, capabilities=[Durability()])
    with pytest.raises(RunCancelled):
        async with asyncio.timeout(TIMEOUT), agent.run_stream("go", capabilities=[StopOn(token)]) as result:
            await result.get_output()
    assert model.requests == (not is_early)


async def test_the_refusal_of_a_token_names_stop_on() -> None:
    with pytest.raises(limpet.CallError, match=r"cancellation_token.*capabilities=\[limpet.pydantic_ai.StopOn"):
        await call(output_of(Agent(Model(), capabilities=[Durability()]), cancellation_token=CancellationToken()))


async def test_only_a_tool_without_a_step_can_cancel_its_run() -> None:
    async def check(ctx: RunContext[Any], amount: int) -> None:
        ctx.cancel()

    async def body(_: object) -> None:
        with pytest.raises(RunCancelled):
            await agent.run("go")

    agent = Agent(model := Model("check"), tools=[Tool(check, metadata={"limpet": False})], capabilities=[Durability()])
    await call(body, fail=True)
    assert model.requests == 1
    agent = Agent(Model("check"), tools=[check], capabilities=[Durability()])
    with pytest.raises(limpet.CallError, match="`cancel` is not supported inside a durable step"):
        await call(body)


async def test_a_run_that_is_cancelled_during_a_payment_waits_for_it() -> None:
    bank, runs = Bank(), []
    agent = Agent(Model("pay"), capabilities=[Durability()])

    @agent.tool_plain(metadata=ONCE)
    async def pay(amount: int) -> str:
        runs[0].cancel()  # a run's timeout cancels it in the same way
        await asyncio.sleep(0.01)
        return await bank.pay(amount)

    async def body(_: object) -> str:
        if runs:
            return (await agent.run("go")).output
        with pytest.raises(RunCancelled):
            async with agent.iter("go") as agent_run:
                runs.append(agent_run)
                async for _ in agent_run:
                    pass
        return "cancelled"

    assert "paid" in (await call(body, fail=True)).result and len(bank.payments) == 1


@pytest.mark.parametrize(
    ("version", "found"),
    [("'2.9.0'", "2.9.0 is installed"), ("'3.0.0'", "3.0.0 is installed"), ("m.distribution('-')", "it isn't")],
)
def test_the_import_explains_a_missing_or_unsupported_pydantic_ai(version: str, found: str) -> None:
    code = f"import limpet, importlib.metadata as m; m.version = lambda _: {version}; import limpet.pydantic_ai"
    error = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60).stderr
    assert f"ImportError: limpet.pydantic_ai needs pydantic-ai-slim>=2.85,<3, but {found}" in error
