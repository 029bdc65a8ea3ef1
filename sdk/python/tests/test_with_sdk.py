"""A program that combines classes with Hatchet's SDK: its context, its client, its workflows and a lifespan.

The tests start this file as their worker.
"""

import asyncio
import json
import logging
import os
import subprocess
import sys
import urllib.request
from collections.abc import AsyncGenerator, Iterator
from datetime import timedelta
from typing import Any
from unittest.mock import Mock

import limpet
import pytest
from hatchet_sdk import Context, DurableContext, Hatchet, NonRetryableError, WorkerLabel
from limpet.testing import DevCluster, FakeCluster, WorkerProcess
from pydantic import BaseModel

app = limpet.App()
hooks: list[str] = []
store: dict[str, tuple[list[str], str | None]] = {}


class Message(BaseModel):
    text: str


@app.stateful(name="sdk-chat", max_keys=5, idle="1h", age=timedelta(days=1), saves="on_leave")
class Chat(limpet.Stateful):
    async def load(self) -> None:
        hooks.append("load")
        if self.key == "broken":
            raise OSError("the store is down")
        lines, self.last_call = store.get(self.key, ([], None))
        self.lines = list(lines)

    async def save(self) -> None:
        hooks.append("save")
        store[self.key] = (list(self.lines), self.last_call)

    async def close(self) -> None:
        hooks.append("close")

    @limpet.method(retries=2, timeout="90s", save=True)
    async def say(self, message: Message) -> int:
        await limpet.to_thread(self.lines.append, message.text)
        await self.stream(message.text)
        return len(self.lines)

    @limpet.method(retries=2)
    async def refuse(self) -> None:
        raise NonRetryableError(f"refused in attempt {self.context.attempt_number}")

    async def hang(self) -> None:
        await asyncio.Event().wait()

    async def describe(self) -> dict[str, Any]:
        context = self.context
        assert isinstance(context, Context)
        assert context.workflow_run_id == self.run_id
        assert context.additional_metadata["limpet.pin.fence"] == str(self.fence)
        return {"user": context.additional_metadata["user"], "lifespan": context.lifespan, "worker": context.worker_id}


@app.stateful
class Relay:
    async def forward(self, text: str) -> int:
        return await Chat.key("relayed").say(Message(text=text))


async def lifespan() -> AsyncGenerator[str, None]:
    yield "from the lifespan"
    print("the lifespan has ended")


def serve() -> None:
    @app.hatchet.task(name="sdk-task", input_validator=Message)
    async def task(message: Message, context: Context) -> dict[str, Any]:
        return {"count": await Chat.key("task").say(message), "worker": context.worker_id}

    @app.hatchet.durable_task(name="sdk-durable", input_validator=Message)
    async def durable(message: Message, context: DurableContext) -> dict[str, Any]:
        return {"count": await Chat.key("durable").say(message), "worker": context.worker_id}

    logging.getLogger("limpet").addHandler(handler := logging.StreamHandler(sys.stdout))
    handler.setFormatter(logging.Formatter("logged by %(name)s"))
    worker = app.worker(
        "sdk-worker",
        classes=[Chat, Relay],
        workflows=[task, durable],
        slots=7,
        durable_slots=3,
        labels=[WorkerLabel(key="zone", value="north")],
        lifespan=lifespan,
        drain_timeout="1m",
    )
    assert isinstance(worker, limpet.Worker)
    worker.start()


def ask(cluster: DevCluster, *arguments: str) -> Any:
    return json.loads(cluster.run(*arguments, "-o", "json"))


def call_over_http(cluster: DevCluster, path: str, argument: Any) -> Any:
    headers = {"Authorization": f"Bearer {cluster.token}"}
    request = urllib.request.Request(f"{cluster.url}/api/v1/call/{path}", json.dumps(argument).encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
        return json.load(answer)


async def test_fake_cluster() -> None:
    async with FakeCluster(app, context=Mock(attempt_number=7)) as cluster:
        call = await limpet.start(Chat.key(17).say, Message(text="hello"))
        assert isinstance(call, limpet.Call)
        assert [(chunk.text, chunk.restart) async for chunk in call] == [("hello", False)]
        assert await cluster.repeat(call) == 1
        assert cluster.instance(Chat, "17").lines == ["hello"]
        hooks.clear()
        await cluster.release(Chat, 17)
        assert await Chat.key(17, release=True).say(Message(text="bye")) == 2
        assert hooks == ["save", "close", "load", "save", "save", "close"]

        with pytest.raises(limpet.CallError, match="attempt 7"):
            await Chat.key(17).refuse()
        with pytest.raises(limpet.CallError) as failed:
            await Chat.key("broken").hang()
        assert isinstance(failed.value.__cause__, limpet.HookError)
        hanging = await limpet.start(Chat.key(17).hang)
        cluster.cancel(hanging)
        with pytest.raises(limpet.CallError) as cancelled:
            await hanging.result()
        assert (cancelled.value.run_id, cancelled.value.status) == (hanging.run_id, "CANCELLED")
        await cluster.kill_worker()


def test_task_fails_if_the_sdk_cannot_read_the_output_of_its_parent() -> None:
    from limpet._adapter._hatchet import Bridge
    from limpet._wire.link import FAILED
    from limpet._wire.messages import message_type

    bridge = object.__new__(Bridge)
    bridge._link, bridge._runner = Mock(worker_id="w"), Mock()
    bridge.execute(message_type("AssignedAction")(action_payload='{"input": {"a": 1}, "parents": {"first": [1]}}'))
    (_, kind, reason), options = bridge._link.report.call_args
    assert (kind, options) == (FAILED, {"should_not_retry": True}) and "parents.first" in reason
    bridge._runner.run.assert_not_called()


class TestRealCluster:
    @pytest.fixture(scope="class", autouse=True)
    @staticmethod
    def worker(limpet_cluster: DevCluster) -> Iterator[WorkerProcess]:
        with limpet_cluster.worker(app, command=[sys.executable, __file__], env={"NO_COLOR": "1"}) as worker:
            yield worker
        assert isinstance(worker.process, subprocess.Popen)
        assert worker.stop() == 0
        assert "the lifespan has ended" in worker.output()
        assert "logged by limpet" in worker.output()

    def test_members_of_the_cluster(self, limpet_cluster: DevCluster) -> None:
        assert limpet_cluster.data_dir.is_dir()
        assert os.path.isfile(limpet_cluster.program)
        assert limpet_cluster.env["HATCHET_CLIENT_TOKEN"] == os.environ["HATCHET_CLIENT_TOKEN"] == limpet_cluster.token
        with pytest.raises(limpet.ClusterError):
            limpet_cluster.run("workflow", "get", "missing")

    def test_options_reach_the_cluster(self, limpet_cluster: DevCluster, worker: WorkerProcess) -> None:
        info = ask(limpet_cluster, "worker", "get", worker.id)["worker"]
        assert info["name"] == "sdk-worker"
        assert {slot["type"]: slot["total"] for slot in info["slots"]} == {"default": 7, "durable": 3}
        assert "zone=north" in info["labels"]
        assert {space["space"]: space["max"] for space in info["key_spaces"]} == {"sdk-chat": 5, "relay": 0}

    async def test_context(self, worker: WorkerProcess) -> None:
        described = await Chat.key("context", metadata={"user": "17"}).describe()
        assert described == {"user": "17", "lifespan": "from the lifespan", "worker": worker.id}

    async def test_error_of_the_sdk(self) -> None:
        with pytest.raises(limpet.CallError) as failed:
            await Chat.key("error").refuse()
        assert failed.value.status == "FAILED"
        assert "refused in attempt 1" in failed.value.reason

    async def test_workflows_of_the_sdk(self, worker: WorkerProcess) -> None:
        assert isinstance(app.hatchet, Hatchet)
        for name in ("sdk-task", "sdk-durable"):  # in one test, because the SDK's client works in only one event loop
            outputs = await app.hatchet.workflow(name=name, input_validator=Message).aio_run(Message(text="hello"))
            assert outputs == {name: {"count": 1, "worker": worker.id}}

    def test_call_of_a_method_is_a_child(self, limpet_cluster: DevCluster) -> None:
        answer = call_over_http(limpet_cluster, "relay/k/forward", "hello")
        assert answer["output"] == 1
        children = ask(limpet_cluster, "run", "list", "--parent", answer["run_id"])
        assert [child["workflow"] for child in children] == ["sdk-chat.say"]

    async def test_app_with_a_client(self, limpet_cluster: DevCluster, monkeypatch: pytest.MonkeyPatch) -> None:
        client = limpet_cluster.client()
        for name in limpet_cluster.env:
            monkeypatch.delenv(name)
        other = limpet.App(hatchet=client)
        assert other.hatchet is client

        @other.stateful(name="sdk-chat")
        class Stub(limpet.Stateful):
            async def say(self, message: Message) -> int:
                raise NotImplementedError

        assert await Stub.key("stub").say(Message(text="hello")) == 1


if __name__ == "__main__":
    serve()
