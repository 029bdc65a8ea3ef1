"""An instance must be gone when its amount is free. The collector is off, so a cycle counts as a reference."""

import asyncio
import gc
import itertools
import json
import weakref
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import limpet
import pytest
from limpet._base._settings import Settings
from limpet._call import declaration_of
from limpet._cluster._executor import Executor, Handler
from limpet._instances._instances import Instances
from limpet._instances._resource_pool import ResourcePool
from limpet._wire import thread
from limpet._wire.link import CANCEL, START, Link
from limpet._wire.messages import Message, rpc
from limpet.testing import FakeCluster
from tests.test_reports_wire import wait_until

Action = Callable[[Any], Awaitable[object]]


@pytest.fixture(autouse=True)
def without_collector(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr("limpet._adapter._sdk.adapter_if_used", lambda: None)
    gc.disable()
    yield
    gc.enable()


class Weights:
    pass


class Models:
    """Declares a class whose hooks and methods run the actions in `script`, each for the key "a" only."""

    def __init__(self, script: dict[str, Action], base: Any = limpet.Stateful) -> None:
        self.app = limpet.App()
        self.references: list[weakref.ref[Any]] = []
        self.in_memory_at_load: list[int] = []
        outer = self

        async def reach(name: str, instance: Any) -> None:
            if instance.key == "a" and name in script:
                await script[name](instance)

        @self.app.stateful(saves="on_leave")
        class Model(base):
            gpu = limpet.Resource(14)

            async def load(self) -> None:
                outer.in_memory_at_load.append(outer.count_in_memory())
                self.weights, scratch = Weights(), Weights()
                outer.references += map(weakref.ref, (self, self.weights, scratch))
                await reach("load", self)

            async def work(self) -> None:
                await reach("work", self)

            @limpet.method(shared=True)
            async def peek(self) -> None:
                await reach("peek", self)

            async def save(self) -> None:
                await reach("save", self)

            async def close(self) -> None:
                await reach("close", self)

        self.cls: Any = Model

    def count_in_memory(self) -> int:
        return sum(reference() is not None for reference in self.references)


class Worker:
    """Executes the attempts that a test assigns, with room for one model."""

    def __init__(self, models: Models) -> None:
        async def grant(name: str, patience: float, **fields: Any) -> Message:
            return rpc(name).response()

        async def find_stale(fences: dict[str, int]) -> list[str]:
            return []

        link: Any = Link(Settings("token", ("127.0.0.1:1",), "", None))
        link.report = link.send_report = lambda *_, **fields: asyncio.ensure_future(asyncio.sleep(0))
        link.call, link.post = grant, thread.Mailbox(asyncio.get_running_loop()).post
        cls = declaration_of(models.cls).cls
        instances = Instances(cls, find_stale, pool=ResourcePool(24_000))
        handlers = {name: Handler("model", instances, cls.methods.get(name)) for name in ("work", "peek", "free")}
        self.executor = Executor(link, handlers, object)

    def send(self, name: str, key: str, kind: int = START) -> None:
        payload = json.dumps({"input": {"space": "model", "key": key, "fence": "1", "reason": "idle"}})
        metadata = json.dumps({"limpet.pin.key": key, "limpet.pin.fence": "1"})
        fields = {"action_payload": payload, "additional_metadata": metadata, "priority": 3, "action_type": kind}
        self.executor.receive(rpc("Listen").response(task_run_external_id=name, action_id=name, **fields))

    async def run(self, name: str, key: str) -> None:
        self.send(name, key)
        await wait_until(lambda: not self.executor._latest)


async def give_up(instance: Any) -> None:
    raise limpet.NonRetryableError("no")


async def refuse(instance: Any) -> None:
    raise limpet.AppError("no")


async def misspell(instance: Any) -> None:
    try:
        print(instance.wieghts)
    except AttributeError as error:
        raise limpet.NonRetryableError("no") from error


async def fail_in_thread(instance: Any) -> None:
    def fail() -> None:
        raise limpet.NonRetryableError(f"no {instance.key}")

    await limpet.to_thread(fail)


async def fail_in_group(instance: Any) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(give_up(instance))


async def succeed(instance: Any) -> None:
    await limpet.to_thread(lambda: instance.weights)


FAILURES = [
    *itertools.product(["load", "work", "peek", "close"], [give_up, refuse, misspell, fail_in_thread, fail_in_group]),
    *itertools.product(["save"], [give_up, misspell, fail_in_thread]),
    *itertools.product(["load", "work", "peek"], [succeed]),
]


@pytest.mark.parametrize(("place", "action"), FAILURES)
async def test_worker_keeps_no_closed_instance(place: str, action: Action) -> None:
    worker = Worker(models := Models({place: action}))
    await worker.run("peek" if place == "peek" else "work", "a")
    if place != "load" or action is succeed:
        await worker.run("free", "a")
    assert models.references
    await wait_until(lambda: models.count_in_memory() == 0)  # a thread of `to_thread` may still be returning


@pytest.mark.parametrize(("place", "then"), [("load", "fail"), ("load", "hang"), ("work", "hang"), ("peek", "hang")])
async def test_worker_keeps_no_instance_after_a_timeout(place: str, then: str) -> None:
    began, go = asyncio.Event(), asyncio.Event()

    async def wait_and_fail(instance: Any) -> None:
        began.set()
        await go.wait()
        await give_up(instance)

    worker = Worker(models := Models({place: wait_and_fail}))
    worker.send(method := "peek" if place == "peek" else "work", "a")
    await began.wait()
    worker.send(method, "a", CANCEL)
    await wait_until(lambda: all(task.cancelling() for task in worker.executor.tasks))
    if then == "fail":
        go.set()
        await wait_until(lambda: not worker.executor._latest)
    await worker.run("free", "a")
    assert models.count_in_memory() == 0


async def test_close_can_free_the_model_of_a_failed_load() -> None:
    in_memory = []

    async def warm_up(instance: Any) -> None:
        weights = instance.weights
        raise MemoryError(f"no room for {type(weights).__name__}")

    async def free(instance: Any) -> None:
        del instance.weights
        in_memory.append(models.count_in_memory())

    models = Models({"load": warm_up, "close": free})
    async with FakeCluster(models.app):
        with pytest.raises(limpet.CallError) as caught:
            await models.cls.key("a").work()
    assert in_memory == [1], "only the instance itself may be left"
    assert "in warm_up" in caught.value.__cause__.__notes__[0]


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("member", ["instance", "model"])
async def test_cycle_of_a_closed_instance_is_gone_before_the_next_load(member: str, fails: bool) -> None:
    async def form_cycle(instance: Any) -> None:
        owner = instance if member == "instance" else instance.weights
        owner.callback = lambda: owner
        if fails:
            raise MemoryError

    worker = Worker(models := Models({"load": form_cycle}))
    await worker.run("work", "a")
    await worker.run("free", "a")
    await worker.run("work", "b")
    assert models.in_memory_at_load == [0, 0]


@pytest.mark.parametrize("base", [limpet.Stateful, limpet.Stored[dict]], ids=["plain", "stored"])
@pytest.mark.parametrize(("place", "action"), FAILURES)
async def test_fake_keeps_no_closed_instance(place: str, action: Action, base: Any) -> None:
    models, errors = Models({place: action}, base), []
    async with FakeCluster(models.app) as cluster:
        key = models.cls.key("a")
        for work in key.peek() if place == "peek" else key.work(), cluster.release(models.cls, "a"):
            try:
                await work
            except Exception as error:
                errors.append(error)
        assert models.references and bool(errors) == (place != "close" and action is not succeed)
        await wait_until(lambda: models.count_in_memory() == 0)


async def test_error_of_the_fake_still_shows_the_line() -> None:
    models = Models({"work": give_up})
    async with FakeCluster(models.app):
        with pytest.raises(limpet.CallError) as caught:
            await models.cls.key("a").work()
    assert "in give_up" in caught.value.__cause__.__notes__[0]
