"""The recipes in examples/agent-recipes. The agents run unchanged, and OpenAI's real client talks to a fake server."""

import asyncio
import contextlib
import contextvars
import importlib
import json
import re
import socket
import subprocess
import sys
import threading
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import ModuleType
from typing import Any

import limpet
import pytest
from limpet.testing import DevCluster, FakeCluster
from scripted_agent import Shop, Use

RECIPES = Path(__file__).resolve().parents[3] / "examples/agent-recipes"
UNKNOWN = "The outcome is unknown."
SORRY = "Sorry, I couldn't finish my answer."

pytestmark = pytest.mark.anyio


class FakeOpenAI(ThreadingHTTPServer):
    """Serves the APIs for responses and for chat completions. All IDs and texts are new in each answer.

    The prompt "refund 1 2" gets two parallel calls of the tool, and the answer to their results quotes them.
    A prompt that begins with "fail" gets an error instead of this answer, and "loop" gets tool calls for ever.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), OpenAIHandler)
        self.requests: list[list[dict[str, Any]]] = []

    def answer(self, items: list[dict[str, Any]]) -> tuple[str, dict[str, str]]:
        """Returns a text, or the arguments of each tool call by its ID. Like OpenAI, it refuses unpaired calls."""
        self.requests.append(items)
        calls = [item["call_id"] for item in items if item.get("type") == "function_call"]
        calls += [call["id"] for item in items for call in item.get("tool_calls", [])]
        if calls != [call_id for call_id, _ in tool_results(items)]:
            raise ValueError("the tool calls don't match the results")
        start = max(index for index, item in enumerate(items) if item.get("role") == "user")
        verb, *amounts = items[start]["content"].split()
        results = [result for _, result in tool_results(items[start:])]
        if amounts and (verb == "loop" or not results):
            return "", {f"call_{uuid.uuid4().hex}": f'{{"dollars": {amount}}}' for amount in amounts}
        if verb == "fail":
            raise ValueError("the model has failed")
        return " | ".join([*results, uuid.uuid4().hex]), {}


def tool_results(items: list[dict[str, Any]]) -> list[tuple[str, str]]:
    results = [(item["call_id"], item["output"]) for item in items if item.get("type") == "function_call_output"]
    return results + [(item["tool_call_id"], item["content"]) for item in items if item.get("role") == "tool"]


def as_response(text: str, calls: dict[str, str]) -> dict[str, Any]:
    content = [{"type": "output_text", "text": text, "annotations": []}]
    message = {"type": "message", "id": f"msg_{uuid.uuid4().hex}", "role": "assistant", "content": content}
    output = [
        {"type": "function_call", "id": f"fc_{call_id}", "call_id": call_id, "name": "refund", "arguments": arguments}
        for call_id, arguments in calls.items()
    ]
    usage = {"input_tokens": 5, "output_tokens": 2, "total_tokens": 7}
    usage |= {"input_tokens_details": {"cached_tokens": 0}, "output_tokens_details": {"reasoning_tokens": 1}}
    reasoning = {"type": "reasoning", "id": f"rs_{uuid.uuid4().hex}", "summary": [], "encrypted_content": "secret"}
    output = [reasoning, *(output or [{**message, "status": "completed"}])]
    return {"object": "response", "status": "completed", "output": output, "usage": usage}


def as_chat_completion(text: str, calls: dict[str, str]) -> dict[str, Any]:
    tool_calls = [
        {"type": "function", "id": call_id, "function": {"name": "refund", "arguments": arguments}}
        for call_id, arguments in calls.items()
    ]
    message = {"role": "assistant", "content": text, "tool_calls": tool_calls}
    return {"object": "chat.completion", "choices": [{"index": 0, "finish_reason": "stop", "message": message}]}


class OpenAIHandler(BaseHTTPRequestHandler):
    server: FakeOpenAI

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        encode, field = (as_response, "input") if "input" in request else (as_chat_completion, "messages")
        try:
            status, body = 200, {"id": uuid.uuid4().hex, "model": "fake", **encode(*self.server.answer(request[field]))}
        except ValueError as error:
            status, body = 400, {"error": {"message": str(error)}}
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


@pytest.fixture(scope="module")
def openai_server() -> Iterator[FakeOpenAI]:
    with FakeOpenAI() as server, pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(RECIPES)
        patch.setenv("OPENAI_BASE_URL", f"http://127.0.0.1:{server.server_port}/v1")
        patch.setenv("OPENAI_API_KEY", "fake")
        patch.setenv("OPENAI_AGENTS_DISABLE_TRACING", "1")
        patch.setenv("LANGSMITH_TRACING", "false")
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        yield server
        server.shutdown()


@pytest.fixture
def requests(openai_server: FakeOpenAI) -> list[list[dict[str, Any]]]:
    openai_server.requests.clear()
    return openai_server.requests


@pytest.fixture(params=["openai_agents", "langgraph_agent"])
def recipe(request: pytest.FixtureRequest, openai_server: FakeOpenAI) -> ModuleType:
    return importlib.import_module(request.param)


class Bank:
    def __init__(self) -> None:
        self.amounts: list[int] = []
        self.references: set[str] = set()
        self.after_payment: Callable[[], Awaitable[object]] = lambda: asyncio.sleep(0)

    async def pay(self, dollars: int) -> None:
        self.amounts.append(dollars)
        self.references.add(limpet.step_id())
        await self.after_payment()


@pytest.fixture
def bank(recipe: ModuleType, monkeypatch: pytest.MonkeyPatch) -> Bank:
    bank = Bank()
    monkeypatch.setattr(recipe, "pay", bank.pay)
    return bank


def only(name: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("recipe", [name], indirect=True)


@pytest.mark.parametrize("stored", [True, False])
@pytest.mark.parametrize("count", [1, 2])
async def test_only_an_unstored_request_is_repeated(
    recipe: ModuleType, bank: Bank, requests: list[Any], count: int, stored: bool
) -> None:
    async with FakeCluster(recipe.app) as cluster:
        await cluster.kill_worker_after_step("model", count, stored=stored)
        answer = await recipe.Support.key("ada").say("refund 10 20")
        assert answer.startswith("Refunded $10. | Refunded $20. | ")
        assert sorted(bank.amounts) == [10, 20]
        assert len(requests) == (2 if stored else 3)

        turn = requests[-1]
        await cluster.kill_worker()
        await recipe.Support.key("ada").say("thanks")
    assert requests[-1][: len(turn)] == turn
    assert json.dumps(requests[-1][len(turn) :]).count(answer) == 1


@pytest.mark.parametrize(("stored", "result"), [(True, "Refunded $10."), (False, UNKNOWN)])
async def test_a_kill_after_the_payment(
    recipe: ModuleType, bank: Bank, requests: list[Any], stored: bool, result: str
) -> None:
    async with FakeCluster(recipe.app) as cluster:

        async def plan_kill() -> None:
            await cluster.kill_worker_after_step(stored=stored)

        bank.after_payment = plan_kill
        assert (await recipe.Support.key("ada").say("refund 10")).startswith(result)
    assert (bank.amounts, len(requests)) == ([10], 2)


async def test_a_kill_inside_parallel_payments(
    recipe: ModuleType, bank: Bank, requests: list[Any], caplog: pytest.LogCaptureFixture
) -> None:
    all_paying = asyncio.Barrier(3)

    async def hang() -> None:
        await all_paying.wait()
        await asyncio.Future()

    bank.after_payment = hang
    async with FakeCluster(recipe.app) as cluster:
        call = await limpet.start(recipe.Support.key("ada").say, "refund 10 20")
        await all_paying.wait()
        await cluster.kill_worker()
        assert (await call.result()).count(UNKNOWN) == 2
    assert (sorted(bank.amounts), len(requests)) == ([10, 20], 2)
    assert all(call_id in caplog.text for call_id, _ in tool_results(requests[-1]))


async def test_an_error_of_the_bank_is_the_same_in_the_next_attempt(recipe: ModuleType, bank: Bank) -> None:
    async def fail() -> None:
        raise OSError("a secret")

    bank.after_payment = fail
    async with FakeCluster(recipe.app) as cluster:
        await cluster.kill_worker_after_step("model", 2, stored=False)
        answer = await recipe.Support.key("ada").say("refund 10")
    assert answer.startswith(UNKNOWN) and "secret" not in answer
    assert bank.amounts == [10]


async def test_the_history_keeps_a_payment_if_the_model_fails(
    recipe: ModuleType, bank: Bank, requests: list[Any]
) -> None:
    async with FakeCluster(recipe.app):
        assert await recipe.Support.key("ada").say("fail 10") == SORRY
        assert await recipe.Support.key("ada").say("hello") != SORRY
    assert [result for _, result in tool_results(requests[-1])] == ["Refunded $10."]


async def test_an_endless_agent_stops_and_keeps_its_payments(
    recipe: ModuleType, bank: Bank, requests: list[Any]
) -> None:
    async with FakeCluster(recipe.app):
        await recipe.Support.key("ada").say("loop 1")
        assert len(requests) == 10
        assert await recipe.Support.key("ada").say("hello") != SORRY
    assert len(tool_results(requests[-1])) == len(bank.amounts) == 10


async def test_several_callers_and_keys(recipe: ModuleType, bank: Bank, requests: list[Any]) -> None:
    amounts = range(1, 7)
    async with FakeCluster(recipe.app) as cluster:
        await cluster.kill_worker_after_step("model", 2)
        answers = await asyncio.gather(*(recipe.Support.key(f"user{n % 3}").say(f"refund {n}") for n in amounts))
        await recipe.Support.key("user1").say("thanks")
    assert len(bank.amounts) == len(set(bank.amounts)) == len(bank.references)
    for amount, answer in zip(amounts, answers, strict=True):
        # The kill can interrupt the payment of another key.
        assert answer.startswith(UNKNOWN) or (answer.startswith(f"Refunded ${amount}.") and amount in bank.amounts)
    prompts = [item["content"] for item in requests[-1] if item.get("role") == "user"]
    assert prompts == ["refund 1", "refund 4", "thanks"]


async def test_a_run_in_the_context_of_another_key_takes_its_own_steps(
    recipe: ModuleType, bank: Bank, requests: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    owner, name = (recipe.agents.Runner, "run") if recipe.__name__ == "openai_agents" else (recipe.agent, "ainvoke")
    run, contexts, is_ann_waiting = getattr(owner, name), [], asyncio.Event()

    async def run_in_first_context(*args: Any, **options: Any) -> Any:
        """Like a shared queue, runs each job in the context of the call that has started the consumer."""
        contexts.append(contextvars.copy_context())
        if len(contexts) == 1:
            is_ann_waiting.set()
            await asyncio.Future()
        return await asyncio.create_task(run(*args, **options), context=contexts[0].copy())

    monkeypatch.setattr(owner, name, run_in_first_context)
    async with FakeCluster(recipe.app):
        await limpet.start(recipe.Support.key("ann").say, "hello")
        await is_ann_waiting.wait()
        calls = []

        async def note_call() -> None:
            calls.append(limpet.current_call_id())

        bank.after_payment = note_call
        bob = await limpet.start(recipe.Support.key("bob").say, "refund 10")
        assert (await bob.result()).startswith("Refunded $10.")
        assert calls == [bob.run_id]
        await recipe.Support.key("bob").say("thanks")
    assert [result for _, result in tool_results(requests[-1])] == ["Refunded $10."]


async def test_bad_arguments_of_the_caller_and_the_model(recipe: ModuleType, bank: Bank, requests: list[Any]) -> None:
    async with FakeCluster(recipe.app):
        for text in "", "x" * 10_001, 5, None:
            with pytest.raises(limpet.CallError) as error:
                await recipe.Support.key("ada").say(text)
            assert error.value.code == "limpet.bad_argument"
        assert requests == []
        answer = await recipe.Support.key("ada").say('refund -5 0 1001 true 1.5 "7" null')
    assert bank.amounts == []
    assert answer != SORRY and UNKNOWN not in answer


@only("openai_agents")
async def test_the_latest_items_never_begin_with_a_tool_result(
    recipe: ModuleType, bank: Bank, requests: list[Any]
) -> None:
    async with FakeCluster(recipe.app):
        # The turn has 124 items, so the latest 100 lack the calls of some results.
        await recipe.Support.key("ada").say("refund" + " 1" * 60)
        assert await recipe.Support.key("ada").say("hello") != SORRY
    assert len(requests[-1]) <= 101


@only("openai_agents")
async def test_the_session_reads_pops_and_clears(recipe: ModuleType) -> None:
    app = limpet.App()

    @app.stateful()
    class Notes(limpet.Stored[dict[str, str]]):
        items = limpet.StoredList(int)

        async def edit(self) -> list[Any]:
            session = recipe.ListSession(limpet.current_call(), self.key, self.items)
            await session.add_items([1, 2, 3])
            results = [await session.get_items(), await session.get_items(2), await session.pop_item()]
            await session.clear_session()
            return [*results, await session.get_items(), await session.pop_item()]

    async with FakeCluster(app):
        assert await Notes.key("ada").edit() == [[1, 2, 3], [2, 3], 3, [], None]


@only("openai_agents")
async def test_streaming_is_refused(recipe: ModuleType) -> None:
    config = recipe.agents.RunConfig(model=recipe.StepModel(None, recipe.model))
    with pytest.raises(NotImplementedError):
        async for _ in recipe.agents.Runner.run_streamed(recipe.agent, "hello", run_config=config).stream_events():
            pass


@only("langgraph_agent")
@pytest.mark.parametrize(("stored", "amounts"), [(True, [10]), (False, [10, 10])])
async def test_an_ordinary_tool_is_repeated_until_it_is_stored(
    recipe: ModuleType, bank: Bank, monkeypatch: pytest.MonkeyPatch, stored: bool, amounts: list[int]
) -> None:
    monkeypatch.setattr(recipe, "AT_MOST_ONCE", set())
    async with FakeCluster(recipe.app) as cluster:

        async def plan_one_kill() -> None:
            if len(bank.amounts) == 1:
                await cluster.kill_worker_after_step(stored=stored)

        bank.after_payment = plan_one_kill
        assert (await recipe.Support.key("ada").say("refund 10")).startswith("Refunded $10.")
    assert (bank.amounts, len(bank.references)) == (amounts, 1)


@only("langgraph_agent")
async def test_the_model_gets_the_latest_turns(recipe: ModuleType, requests: list[Any]) -> None:
    async with FakeCluster(recipe.app):
        for number in range(22):
            await recipe.Support.key("ada").say(str(number))
    assert [item["content"] for item in requests[-1][::2]] == [str(number) for number in range(1, 22)]


async def test_the_example_keeps_two_reminders_with_the_same_tool_call_id(
    openai_server: FakeOpenAI, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(RECIPES.parent / "conversation")
    example, shop = importlib.import_module("conversation"), Shop()
    monkeypatch.setattr(example.agent, "model", shop.agent.model)
    async with FakeCluster(example.app) as cluster:
        key = example.Conversation.key("ada")
        for text in ("eat", "sleep"):
            shop.script([Use("set_reminder", {"seconds": 60, "text": text}, "call_0")], ["ok"])
            await key.chat({"message": {"id": text, "role": "user", "parts": [{"type": "text", "text": text}]}})
        await cluster.advance("2m")
        assert re.findall(r"Reminder: (\w+)", json.dumps(await key.messages())) == ["eat", "sleep"]


def app_with_checkpointer(bank: Bank) -> tuple[limpet.App, Any]:
    """Returns the mistake that the page about LangGraph warns of: a checkpointer in a list, and no steps."""
    from langchain.agents import create_agent
    from langgraph.checkpoint.base import BaseCheckpointSaver, CheckpointTuple

    class ListSaver(BaseCheckpointSaver[int]):
        def __init__(self, items: limpet.StoredList[Any]) -> None:
            super().__init__()
            self.items = items

        def append(self, kind: str, value: object) -> None:
            encoding, data = self.serde.dumps_typed(value)
            self.items.append([kind, encoding, data.hex()])

        async def aput(self, config: Any, checkpoint: Any, metadata: Any, new_versions: Any) -> Any:
            config = {"configurable": {"thread_id": "1", "checkpoint_ns": "", "checkpoint_id": checkpoint["id"]}}
            self.append("checkpoint", [config, checkpoint, metadata])
            return config

        async def aput_writes(self, config: Any, writes: Any, task_id: str, task_path: str = "") -> None:
            self.append("writes", [task_id, list(writes)])

        async def aget_tuple(self, config: Any) -> CheckpointTuple | None:
            for kind, encoding, data in reversed(await self.items.last(10)):
                if kind == "checkpoint":
                    return CheckpointTuple(*self.serde.loads_typed((encoding, bytes.fromhex(data))))
            return None

    async def refund(dollars: int) -> str:
        """Refunds an amount."""
        bank.amounts.append(dollars)
        return "Refunded."

    app = limpet.App()

    @app.stateful()
    class Checkpointed(limpet.Stored[dict[str, str]]):
        items = limpet.StoredList(list[str])

        async def say(self, text: str) -> dict[str, int]:
            start = len(self.items)
            agent = create_agent("openai:gpt-4o", [refund], checkpointer=ListSaver(self.items))
            await agent.ainvoke({"messages": [("user", text)]}, {"configurable": {"thread_id": "1"}}, durability="sync")
            await bank.after_payment()
            added = await self.items.last(len(self.items) - start)
            checkpoints = sum(kind == "checkpoint" for kind, _, _ in added)
            return {"found": start, "checkpoints": checkpoints, "bytes": len(json.dumps(added))}

    return app, Checkpointed


@only("langgraph_agent")
async def test_a_checkpointer_in_a_list_pays_twice(bank: Bank, requests: list[Any]) -> None:
    app, checkpointed = app_with_checkpointer(bank)
    has_paid = asyncio.Event()

    async def hang_once() -> None:
        if not has_paid.is_set():
            has_paid.set()
            await asyncio.Future()

    bank.after_payment = hang_once
    async with FakeCluster(app) as cluster:
        call = await limpet.start(checkpointed.key("ada").say, "refund 10")
        await has_paid.wait()
        await cluster.kill_worker()
        assert (await call.result())["found"] == 0
    assert (bank.amounts, len(requests)) == ([10, 10], 4)


@only("langgraph_agent")
async def test_a_checkpointer_in_a_list_stores_the_history_again_and_again(bank: Bank, requests: list[Any]) -> None:
    app, checkpointed = app_with_checkpointer(bank)
    async with FakeCluster(app):
        await checkpointed.key("ada").say("x" * 200_000)
        turn = await checkpointed.key("ada").say("refund 10")
        assert turn["checkpoints"] == 5 and turn["bytes"] > 5 * 200_000
        with pytest.raises(limpet.CallError) as error:
            for _ in range(5):
                await checkpointed.key("ada").say("x" * 200_000)
        assert error.value.code == "limpet.state_limit"


@pytest.mark.cluster
async def test_an_agent_survives_a_killed_worker_process(
    recipe: ModuleType, requests: list[Any], real_cluster: DevCluster
) -> None:
    command = [sys.executable, str(recipe.__file__)]
    support = recipe.Support.key(recipe.__name__)
    with real_cluster.worker(recipe.app, command=command) as worker:
        assert (await support.say("refund 10")).startswith("Refunded $10.")
        worker.kill()
    assert worker.output().count("paying $10") == 1
    with real_cluster.worker(recipe.app, command=command):
        await support.say("thanks")
    assert [result for _, result in tool_results(requests[-1])] == ["Refunded $10."]


@pytest.fixture(scope="module")
def real_cluster() -> Iterator[DevCluster]:
    with DevCluster() as cluster:
        yield cluster


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(RECIPES)
    return importlib.import_module("mcp_server")


def connect(server: Any) -> Any:
    from mcp import Client

    return Client(server)


async def use(client: Any, tool: str, **arguments: object) -> Any:
    result = await client.call_tool(tool, arguments)
    assert not result.is_error, result.content
    return result.structured_content["result"]


async def error_of(client: Any, tool: str, **arguments: object) -> str:
    result = await client.call_tool(tool, arguments)
    assert result.is_error, result.content
    return str(result.content[0].text)


async def test_each_handle_has_its_own_state(shop: ModuleType) -> None:
    async with FakeCluster(shop.app) as cluster, connect(shop.server) as ann, connect(shop.server) as bob:
        first, second = await use(ann, "create_basket"), await use(bob, "create_basket")
        assert first != second and re.fullmatch("[0-9a-f]{32}", first)
        await asyncio.gather(*(use(c, "add_item", handle=first, item=i) for c in (ann, bob) for i in ("lamp", "rug")))
        await cluster.kill_worker()
        assert sorted(await use(bob, "list_items", handle=first)) == ["lamp", "lamp", "rug", "rug"]
        assert await use(bob, "list_items", handle=second) == []


async def test_an_unknown_or_expired_handle_gets_an_error(shop: ModuleType) -> None:
    async with FakeCluster(shop.app) as cluster, connect(shop.server) as client:
        expired = await use(client, "create_basket")
        for _ in range(2):  # reading also renews the handle
            await cluster.advance("23h")
            await use(client, "list_items", handle=expired)
        await cluster.advance("25h")
        for handle in expired, "0" * 32:
            assert "unknown or has expired" in await error_of(client, "add_item", handle=handle, item="lamp")
            assert "unknown or has expired" in await error_of(client, "list_items", handle=handle)
            assert await limpet.read_state(shop.Basket, handle) is None


async def test_bad_arguments_of_tools_and_a_full_basket(shop: ModuleType) -> None:
    async with FakeCluster(shop.app) as cluster, connect(shop.server) as client:
        handle = await use(client, "create_basket")
        for bad in "", "ada", handle + "\n", handle + "/1", 5:
            assert "validation error" in await error_of(client, "list_items", handle=bad)
        for bad in "", "x" * 201, 5:
            assert "validation error" in await error_of(client, "add_item", handle=handle, item=bad)
        await cluster.set_state(shop.Basket, handle, {"is_created": True, "items": ["lamp"] * 99})
        assert len(await use(client, "add_item", handle=handle, item="rug")) == 100
        assert "at most 100" in await error_of(client, "add_item", handle=handle, item="rug")


@contextlib.asynccontextmanager
async def start_mcp_server(cluster: DevCluster) -> AsyncIterator[str]:
    """Runs the recipe's server in a process of its own, and yields its URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    env = {**cluster.env, "PYTHONPATH": str(Path(limpet.__file__).parents[1])}
    with subprocess.Popen([sys.executable, RECIPES / "mcp_server.py", str(port)], env=env) as process:
        try:
            while True:
                assert process.poll() is None, "the server has ended"
                with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                    break
                await asyncio.sleep(0.1)
            yield f"http://127.0.0.1:{port}/mcp"
        finally:
            process.kill()


@pytest.mark.cluster
async def test_a_handle_works_in_each_server_process(shop: ModuleType, real_cluster: DevCluster) -> None:
    command = [sys.executable, str(shop.__file__)]
    async with start_mcp_server(real_cluster) as url, connect(url) as second:
        with real_cluster.worker(shop.app, command=command) as worker:
            async with start_mcp_server(real_cluster) as url, connect(url) as first:
                handle = await use(first, "create_basket")
                await use(second, "add_item", handle=handle, item="lamp")
                assert await use(first, "add_item", handle=handle, item="rug") == ["lamp", "rug"]
            worker.kill()
        with real_cluster.worker(shop.app, command=command):
            assert await use(second, "list_items", handle=handle) == ["lamp", "rug"]
            assert "unknown or has expired" in await error_of(second, "add_item", handle="0" * 32, item="lamp")
            assert await limpet.read_state(shop.Basket, "0" * 32) is None
