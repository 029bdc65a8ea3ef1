"""The requests of steps and lists, against a gRPC server that gives the answers that a real node rarely gives."""

import asyncio
import contextlib
import functools
import itertools
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import grpc
import limpet
import pytest
from limpet._base._settings import Settings
from limpet._cluster._executor import Attempt, Executor
from limpet._instances import _steps
from limpet._task import ChildKey, ScopeBlock, StepStatus, current_scope
from limpet._wire import generated, steps, thread
from limpet._wire.call_stream import Kind
from limpet._wire.connection import Code
from limpet._wire.link import Link
from limpet._wire.messages import message_type, rpc

RUN_ID = "1b671a64-40d5-491e-99b0-da01ff1f3341"
STALE = {"is_stale": True}


def done(name: str, value: str) -> dict[str, Any]:
    return {"name": name, "count": 1, "status": StepStatus.DONE, "value": value}


class Node:
    """Each request gets the next outcome of the script: a status code, or the fields of the response."""

    def __init__(self, script: list[Code | dict[str, Any]]) -> None:
        self.script = script
        self.events: list[str] = []  # the requests, and the functions of steps
        self.puts: list[Any] = []
        self.streamed_calls = 0
        self.now = 0.0

    def answer(self, name: str, data: bytes) -> tuple[Code, bytes]:
        request = rpc(name).request.FromString(data)
        assert (request.task_run_id, request.attempt, request.proof) == ("task", 2, "proof")
        if name == "PutStep":
            self.events.append(StepStatus(request.step.status).name)
            self.puts.append(request)
        elif name == "LoadItems":
            self.events.append(f"{request.list} {request.generation} {request.start} {request.limit}")
        elif name == "PutNote":
            self.events.append(f"note {request.note}")
        elif name == "LoadChildKeys":
            self.events.append(f"keys{request.after}")
        else:
            assert request.with_errors
            self.events.append("check" if request.only_check else f"load{request.after}")
        outcome = self.script.pop(0) if self.script else {}
        if isinstance(outcome, Code):
            return outcome, b""
        return Code.OK, rpc(name).response(**outcome).SerializeToString()

    def unary(self, name: str, data: bytes, context: Any) -> bytes:
        code, response = self.answer(name, data)
        if code:
            context.abort(grpc.StatusCode[code.name], "refused")
        return response

    def stream_calls(self, frames: Iterator[bytes], context: Any) -> Iterator[bytes]:
        method = rpc("StreamCalls")
        yield method.response().SerializeToString()
        for frame in frames:
            for call in method.request.FromString(frame).calls:
                self.streamed_calls += call.kind == Kind.STEP
                code, response = self.answer("PutStep", call.request)
                status = message_type("Status")(code=code).SerializeToString()
                answer = {"id": call.id, "status": status, "response": response}
                yield method.response(answers=[answer]).SerializeToString()

    async def step(self, name: str, **options: Any) -> str:
        async def function() -> str:
            self.events.append(name)
            return "new"

        return await limpet.step(name, function, **options)


@contextlib.asynccontextmanager
async def in_method(*script: Code | dict[str, Any], max_message: int = 2**22) -> AsyncIterator[Node]:
    """Runs a block as a method, with an open call stream, and with a clock that only `Node.now` moves."""
    node, server = Node(list(script)), grpc.server(ThreadPoolExecutor(4))
    unary = grpc.unary_unary_rpc_method_handler
    names = "LoadSteps", "PutStep", "LoadItems", "LoadChildKeys", "PutNote"
    handlers = {name: unary(functools.partial(node.unary, name)) for name in names}
    for name, handler in (handlers | {"StreamCalls": grpc.stream_stream_rpc_method_handler(node.stream_calls)}).items():
        _, service, method = generated.METHODS[name][0].split("/")
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, {method: handler})])
    link = Link(Settings("token", (f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}",), "", None))
    link.nodes.max_message = max_message
    server.start()

    async def open_stream(connection: Any) -> None:
        while not link.nodes._calls[connection].accepts(Kind.STEP, b""):
            await asyncio.sleep(0.005)

    action = rpc("Listen").response(workflow_run_id=RUN_ID, task_run_external_id="task", job_run_id="proof")
    action.retry_count = 2
    assignment = SimpleNamespace(action=action, times=None, is_cancelled=False)
    attempt = Attempt(Executor(link, {}, None), assignment, SimpleNamespace(method=None, retries=0))
    try:
        await thread.on_wire(link.nodes.retry(open_stream, patience=10))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(_steps, "time", SimpleNamespace(monotonic=lambda: node.now))
            patch.setattr(steps, "_FIRST_PAUSE_SECONDS", 0.001)
            patch.setattr(attempt, "enter", lambda scope: None)
            with ScopeBlock(SimpleNamespace(name="thing", state_type=None), "key", attempt, is_hook=False):
                yield node
    finally:
        link.post(link.nodes.close)
        server.stop(0).wait()


async def test_parallel_steps_share_one_load_of_all_pages() -> None:
    pages = {"steps": [done("a", '"1"')], "next": 7}, {"steps": [done("b", '"2"')]}
    async with in_method(*pages) as node:
        assert await asyncio.gather(*map(node.step, "abc")) == ["1", "2", "new"]
    assert (node.events, node.streamed_calls) == (["load0", "load7", "c", "DONE"], 1)


async def test_attempt_is_checked_only_after_a_pause() -> None:
    async with in_method() as node:
        for node.now, name in (0, "a"), (0.5, "b"), (1.01, "c"), (2, "once"):
            await node.step(name, at_most_once=name == "once")
    assert " ".join(node.events) == "load0 a DONE b DONE check c DONE STARTED once DONE"


@pytest.mark.parametrize(
    ("accepted", "events"),
    [(0, "load0"), (1, "load0 a DONE DONE"), (2, "load0 a DONE check"), (4, "load0 a DONE check b DONE STARTED")],
)
async def test_stale_attempt_is_cancelled_at_each_step(accepted: int, events: str) -> None:
    async with in_method(*[{}] * accepted, STALE) as node:
        with pytest.raises(asyncio.CancelledError):
            for node.now, name in enumerate(["a", "b", "once"]):
                await node.step(name, at_most_once=name == "once")
        with pytest.raises(asyncio.CancelledError):
            await node.step("later")
        await current_scope().steps.wait_for_writes()  # a refused result is sent once more
    assert " ".join(node.events) == events


async def test_requests_are_repeated_and_the_first_outcome_counts() -> None:
    full = Code.RESOURCE_EXHAUSTED
    async with in_method(full, {}, full, full, Code.UNAVAILABLE, {"earlier": done("a", '"first"')}) as node:
        assert await node.step("a") == "first"
    assert node.events == ["load0", "load0", "a", *["DONE"] * 4]


async def test_step_above_max_message_is_not_sent() -> None:
    async with in_method(max_message=1000) as node:
        with pytest.raises(limpet.StateError, match="max-message is 1000") as caught:
            await limpet.step("a", str, "x" * 1000)
    assert (caught.value.code, node.events) == ("limpet.state_limit", ["load0", "UNSTORABLE"])


@pytest.mark.parametrize("independent", [False, True])
async def test_error_is_stored_before_the_next_step_and_stays_out_of_the_calls_log(independent: bool) -> None:
    lines = []
    async with in_method() as node:
        current_scope().task.executor.link.log = lambda *line: lines.append(line)
        with pytest.raises(ValueError, match="literal"):
            await limpet.step("a", int, "x", independent=independent)
        await node.step("b")
    assert (node.events, lines) == (["load0", "RAISED", "b", "DONE"], [])
    assert [(put.step.order, put.step.is_kept) for put in node.puts] == [(1, not independent), (2, False)]


@pytest.mark.parametrize(
    ("script", "code", "events"),
    [
        ([{}, Code.INVALID_ARGUMENT, Code.INVALID_ARGUMENT], "limpet.state_limit", "load0 RAISED"),
        ([{"refusal": "the folder is new"}], "limpet.step_refused", "load0"),
    ],
)
async def test_refusal_of_a_node_ends_all_steps(script: list[Any], code: str, events: str) -> None:
    async with in_method(*script) as node:
        with contextlib.suppress(ValueError, limpet.StateError):
            await limpet.step("a", int, "x")
        for name in "bc":
            with pytest.raises(limpet.StateError) as caught:
                await node.step(name)
            assert caught.value.code == code
    assert [event for event, _ in itertools.groupby(node.events)] == events.split()


async def test_note_is_sent_until_a_node_answers_or_the_attempt_is_over() -> None:
    async with in_method(Code.RESOURCE_EXHAUSTED, {}, Code.INVALID_ARGUMENT, STALE) as node:
        task = current_scope().task
        await task.put_note("1")
        with pytest.raises(limpet.StateError, match="refused the key's note"):
            await task.put_note("2")
        await task.put_note("3")
        assert (task.note, task.is_cancelled) == ("1", True)
    assert node.events == ["note 1", "note 1", "note 2", "note 3"]


@pytest.mark.parametrize("timer", ["", "0b671a64-40d5-491e-99b0-da01ff1f3341"])
async def test_result_of_a_stale_attempt_is_sent_again_as_a_late_result(timer: str) -> None:
    async with in_method({}, STALE, STALE) as node:
        scope = current_scope()
        scope.task.call_id, scope.task.executor.link.worker_id = timer or RUN_ID, "worker"
        scope.task.is_timer = bool(timer)
        with pytest.raises(asyncio.CancelledError):
            await node.step("a")
        await scope.steps.wait_for_writes()
    assert [(put.late.worker_id, put.late.call_id) for put in node.puts] == [("", ""), ("worker", timer)]


async def test_child_keys_come_in_pages_or_not_at_all() -> None:
    children = [ChildKey("w", "a", "run 1", True, False), ChildKey("w", "b", "run 2", False, True)]
    pages = [{"children": [child._asdict()], "next": after} for child, after in zip(children, ["x", ""], strict=True)]
    async with in_method(*pages, STALE) as node:
        task = current_scope().task
        assert await task.load_child_keys() == children
        assert await task.load_child_keys() == [] and task.is_cancelled
    assert node.events == ["keys", "keysx", "keys"]


async def test_items_are_requested_until_a_node_answers_or_the_attempt_is_over() -> None:
    script = Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED, {"items": ['"é"']}, Code.FAILED_PRECONDITION, {}, STALE
    async with in_method(*script) as node:
        task = current_scope().task
        load = functools.partial(task.load_items, "notes", "v1", 5, 2)
        assert await load() == ['"é"'.encode()]
        for _ in range(2):
            with pytest.raises(limpet.ClusterError, match="'notes'"):
                await load()
        assert not task.is_cancelled and await load() is None and task.is_cancelled
    assert node.events == ["notes v1 5 2"] * 6
