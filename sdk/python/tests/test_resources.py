"""The declaration of a resource, and its claim before `load`. The contract has the ordinary cases."""

import asyncio
import math
from fractions import Fraction
from types import SimpleNamespace
from typing import Any

import limpet
import pytest
from limpet._app import Target
from limpet._base import _amounts, _log
from limpet._base._settings import Settings
from limpet._call import declaration_of
from limpet._cluster import _workflows
from limpet._cluster._executor import Executor, Handler
from limpet._instances._instances import Instances
from limpet._instances._resource_pool import ResourcePool
from limpet._wire import thread
from limpet._wire.connection import Code, RpcError
from limpet._wire.link import COMPLETED, FAILED, START, Link
from limpet._wire.messages import Message, message_type, rpc
from limpet.testing import DevCluster, FakeCluster
from tests.test_folders import declare
from tests.test_reports_wire import wait_until
from tests.virtual_time import in_virtual_time, now

from tests import test_ports

SETTINGS = Settings("token", ("127.0.0.1:1",), "", None)
BAD_NUMBERS = [-1, math.nan, math.inf, 10**12 + 1, 10**400, True, "14", None, 1j]


@pytest.fixture
def logged(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    lines: list[str] = []
    for level in "info", "warning", "error":
        monkeypatch.setattr(_log, level, lines.append)
    return lines


def new_app() -> limpet.App:
    app = limpet.App()
    app._target = Target(SETTINGS)
    return app


@pytest.mark.parametrize(
    ("value", "amount", "total"),
    [
        (14, 14_000, 14_000),
        (0.1 + 0.2, 300, 300),
        (1.1, 1100, 1100),
        (0.7 + 0.1, 800, 800),
        (1.0005, 1001, 1000),
        (Fraction(1, 3), 334, 333),
        (1e-9, 1, 0),
        (10**12 - 1, 10**15 - 1000, 10**15 - 1000),
        (1e12, 10**15, 10**15),
    ],
)
def test_amounts_are_rounded_up_and_totals_down(value: float, amount: int, total: int) -> None:
    assert _amounts.read_amount("amount", value) == (float(value), amount)
    assert _amounts.read_totals({"gpu": value}) == {"gpu": total}


@pytest.mark.parametrize("amount", [0, *BAD_NUMBERS], ids=lambda value: f"{value!r:.20}")
def test_bad_amount(amount: Any) -> None:
    with pytest.raises(ValueError, match=r"amount of a Resource is .*: must be a number above 0 and up to 10\^12"):
        limpet.Resource(amount)


def test_bad_option() -> None:
    declare(app=(app := new_app()), gpu=limpet.Resource(1))
    for resources, problem in [
        *[({"gpu": total}, r"resources\['gpu'\] is .*from 0 to 10\^12") for total in BAD_NUMBERS],
        *[({name: 1}, "resources has the name .*1 to 32 ASCII") for name in ("", "gpu-0", "gpu\n", "g" * 33, 1)],
        *[(given, "must be a dict") for given in (24, "gpu", [("gpu", 24)], [])],
    ]:
        with pytest.raises(ValueError, match=problem):
            app.worker("w", resources=resources)
        with pytest.raises(ValueError, match=problem):
            FakeCluster(app, resources=resources)


def test_bad_declaration() -> None:
    with pytest.raises(TypeError, match="the resources gpu and ram, but the limit is one"):
        declare(declare(gpu=limpet.Resource(1)), ram=limpet.Resource(1))
    for name in "größe", "g" * 33:
        with pytest.raises(TypeError, match="1 to 32 ASCII"):
            declare(**{name: limpet.Resource(1)})
    with pytest.raises(AttributeError, match="belongs to no key"):
        print(declare(gpu=limpet.Resource(1)).gpu.amount)


def test_registration_has_the_totals_and_warns_of_likely_mistakes(logged: list[str]) -> None:
    types = {
        "model": declare(limpet.Stateful, gpu=limpet.Resource(14)),
        "inherited": declare(declare(gpu=limpet.Resource(len))),
        "lacking": declare(ram=limpet.Resource(1)),
        "removed": declare(declare(gpu=limpet.Resource(1)), gpu=None),
    }
    totals = new_app().worker("w", classes=list(types.values()), resources={"gpu": 23.5, "RAM": 64})._totals
    classes = {space: declaration_of(cls).cls for space, cls in types.items()}
    decoded = message_type("WorkerClasses").FromString(_workflows.worker_classes(classes, "", totals))
    assert [(c.space, c.resource.name, c.resource.total) for c in decoded.classes] == [
        ("model", "gpu", 23_500),
        ("inherited", "gpu", 23_500),
        ("lacking", "ram", 0),
        ("removed", "", 0),  # each stored class is registered
    ]
    unknown, lacking = logged
    assert "'RAM'" in unknown and unknown.endswith("'gpu', 'ram'")
    assert "gets no keys of Thing" in lacking and "'ram'" in lacking


@pytest.mark.parametrize("base", [limpet.Stateful, limpet.Stored])
@pytest.mark.parametrize("is_async", [False, True])
async def test_fake_runs_the_function_before_each_load_and_has_no_limit(base: Any, is_async: bool) -> None:
    sizes: dict[str, Any] = {"small": 0.0004, "huge": 1e9, "text": "7"}

    def init(self: Any) -> None:
        self.first = self.gpu.amount

    async def held(self: Any) -> float:
        assert self.first == self.gpu.amount
        return self.first

    async def assign(self: Any) -> None:
        self.gpu = 1

    gpu = limpet.Resource((lambda key: asyncio.sleep(0, sizes[key])) if is_async else sizes.__getitem__)
    cls = declare(base, app := limpet.App(), gpu=gpu, __init__=init, held=held, assign=assign)
    async with FakeCluster(app, resources={"gpu": 24}) as cluster:
        assert [await cls.key(key).held() for key in ("small", "huge")] == [0.0004, 1e9]
        sizes["small"] = 2
        assert await cls.key("small").held() == 0.0004
        await cluster.release(cls, "small")
        assert await cls.key("small").held() == 2
        for calling, problem in [
            (cls.key("text").held, r"resource gpu of Thing 'text'.* is '7': must be a number above 0"),
            (cls.key("missing").held, "resource gpu of Thing 'missing' failed: KeyError"),
            (cls.key("small").assign, "can't assign to a Resource"),
        ]:
            with pytest.raises(limpet.CallError, match=problem):
                await calling()


models = limpet.App()


@models.stateful
class SizedModel(limpet.Stateful):
    gpu = limpet.Resource(float)

    async def held(self) -> float:
        return self.gpu.amount


async def test_default_worker_of_a_real_cluster_gets_resources(limpet_cluster: DevCluster) -> None:
    with limpet_cluster.worker(models, resources={"gpu": 0.3}):
        assert [await SizedModel.key(key).held() for key in ("0.1", "0.2", "0.3")] == [0.1, 0.2, 0.3]
    refusal = pytest.raises(ValueError, match="must not be set with command")
    with refusal, limpet_cluster.worker(models, command=["unused"], resources={"gpu": 1}):
        pass


# Orders of events that only a real cluster produces


class Task(test_ports.Task):
    async def claim_resource(self, fence: int, amount: int) -> bool:
        return await self.worker.reach(f"claim {fence}") is not False


class Worker(test_ports.Worker):
    """Its class has a folder and a port, and needs 14 of the 24 units of a pool. `has_lost_keys` makes keys stale."""

    def __init__(self, script: dict[str, Any], pool: ResourcePool | None = None) -> None:
        super().__init__(script)
        self.pool, self.has_lost_keys = pool or ResourcePool(24_000), False

        async def find_stale(fences: dict[str, int]) -> list[str]:
            self.events.append("sweep")
            return list(fences) if self.has_lost_keys else []

        self.cls = declaration_of(declare(self.cls.type, gpu=limpet.Resource(14))).cls
        self.instances = Instances(self.cls, find_stale, now, self.pool)

    async def call(self, method: str = "work", fence: int = 1) -> Task:
        task = Task("k", fence)
        task.worker, task.method = self, self.cls.methods[method]
        task.running = asyncio.create_task(self.instances.call(task.method, {}, task))
        await asyncio.sleep(1)
        return task


LOAD = ["claim 1", *test_ports.LOAD]


@pytest.mark.parametrize(
    ("script", "events"),
    [
        ({"claim 1": RpcError(Code.FAILED_PRECONDITION, "too large")}, LOAD[:1]),
        ({"open 1": OSError("full")}, LOAD[:2]),
        ({"reserve 1": OSError("no number")}, [*LOAD[:3], "unlock"]),
        ({"init": ValueError()}, [*LOAD[:3], *test_ports.RELEASE]),
        ({"load": ValueError()}, [*LOAD[:4], "close", *test_ports.RELEASE]),
    ],
)
@pytest.mark.parametrize("method", ["work", "peek"])
@in_virtual_time
async def test_failed_load_holds_nothing_when_it_is_reported(script: Any, events: list[str], method: str) -> None:
    worker = Worker(dict(script))
    task = await worker.call(method)
    assert worker.events == events and worker.pool.held == 0 and not worker.instances._entries
    assert type(task.running.exception()) is limpet.HookError
    task.times.note_failure()
    assert task.times.load.microseconds > 0 and task.times.method.microseconds == 0


@pytest.mark.parametrize("first", ["work", "peek"])
@in_virtual_time
async def test_stale_claim_ends_the_calls_of_its_fence_but_no_free_run(first: str) -> None:
    worker = Worker({"claim 1": lambda: asyncio.sleep(4.5, False)})
    tasks = [await worker.call(method) for method in (first, "peek", "work", "peek")]
    freeing = asyncio.create_task(worker.instances.free(free_run := Task("k", 0)))
    await asyncio.wait([freeing, *(task.running for task in tasks)])
    assert now() == 4.5 and all(task.is_cancelled and task.running.cancelled() for task in tasks)
    assert freeing.result() is None and not free_run.is_cancelled
    assert worker.events == ["claim 1"] and worker.pool.held == 0 and not worker.instances._entries


@pytest.mark.parametrize("method", ["work", "peek"])
@in_virtual_time
async def test_key_returns_before_the_answer_to_its_claim(method: str) -> None:
    worker = Worker({"claim 1": lambda: asyncio.sleep(1.5, False)})
    old, new = await worker.call(method), await worker.call(method, fence=2)
    assert old.running.cancelled() and new.running.result() == {"output": None}
    assert worker.events == ["claim 1", "claim 2", "open 2", "reserve 2", "load", "mark", "ready", method]
    assert worker.instances.is_waiting_for_resource(old) and not worker.instances.is_waiting_for_resource(new)


@in_virtual_time
async def test_only_a_load_claims_and_it_uses_the_final_fence() -> None:
    worker = Worker({})
    await worker.call()
    await worker.call()
    assert worker.take_events() == [*LOAD, "work", "work"]
    worker.opened.needs_reload = True
    await worker.call()
    assert worker.events[-9:-5] == ["ended", "unlock", "claim 11", "open 11"] and worker.pool.held == 14_000


@in_virtual_time
async def test_amount_is_held_until_the_processes_have_ended() -> None:
    worker = Worker({"close": lambda: asyncio.sleep(3), "end": lambda: asyncio.sleep(5)})
    await worker.call()
    freeing = asyncio.create_task(worker.instances.free(Task("k", 1)))
    await asyncio.sleep(8)
    assert worker.pool.held == 14_000 and not freeing.done()
    await freeing
    assert worker.pool.held == 0 and now() == pytest.approx(9.1)


@pytest.mark.parametrize("has_left", [False, True])
@in_virtual_time
async def test_sweep_ends_a_late_load_only_if_its_key_has_left(has_left: bool) -> None:
    worker = Worker({"load": lambda: asyncio.sleep(590)})
    (await worker.call()).cancel("timeout")
    worker.has_lost_keys = has_left
    await worker.instances.sweep_unused()
    await asyncio.sleep(1)
    assert worker.pool.held == (0 if has_left else 14_000)
    await asyncio.sleep(600)
    assert bool(worker.instances.loaded()) != has_left


@pytest.mark.parametrize(("busy_seconds", "loaded_at", "warnings"), [(0, 1.1, 0), (3.5, 4.1, 1)])
@in_virtual_time
async def test_load_waits_for_the_instance_of_a_lost_key_of_another_class(
    busy_seconds: float, loaded_at: float, warnings: int, logged: list[str]
) -> None:
    old = Worker({"work": lambda: asyncio.sleep(busy_seconds)})
    await old.call()
    old.has_lost_keys = True
    loads: list[tuple[float, str]] = []

    async def note_load() -> None:
        loads.append((now(), old.events[-1]))

    await (await Worker({"load": note_load}, old.pool).call()).running
    assert loads == [(pytest.approx(loaded_at), "unlock")] and old.pool.held == 14_000
    assert sum("waits for its resource" in line for line in logged) == warnings


@pytest.mark.parametrize("slow", ["work", "close"])
@in_virtual_time
async def test_wait_for_a_lost_key_ends_with_its_call(slow: str) -> None:
    old = Worker({slow: lambda: asyncio.sleep(500)})
    await old.call()
    old.has_lost_keys = True
    task = await (new := Worker({}, old.pool)).call()
    task.cancel("timeout")
    await asyncio.wait([task.running])
    assert now() == pytest.approx(2) and new.events == ["claim 1"] and old.pool.held == 14_000
    await asyncio.sleep(500)
    assert old.pool.held == (0 if slow == "close" else 14_000)


@pytest.mark.parametrize("slow", ["work", "close"])
@pytest.mark.parametrize("method", ["work", "peek"])
@in_virtual_time
async def test_load_fails_after_20_seconds_without_room(slow: str, method: str, logged: list[str]) -> None:
    old = Worker({slow: lambda: asyncio.sleep(500)})
    await old.call()
    old.has_lost_keys = True
    task = await (new := Worker({}, old.pool)).call(method)
    await asyncio.wait([task.running])
    assert now() == pytest.approx(1 + 20) and new.events == ["claim 1"] and old.pool.held == 14_000
    title, error = f"{old.cls.type.__name__} 'k'", task.running.exception()
    message = (
        f"load of {title} failed: it has waited 20 s for 14 of the resource gpu, but 14 of the worker's total of 24 "
        "is still held by other keys; look for a method or hook that doesn't return"
    )
    assert type(error) is limpet.HookError and str(error) == logged[-1] == message
    task.times.note_failure()
    assert task.times.load.microseconds > 0 and task.times.method.microseconds == 0
    await asyncio.sleep(500)
    assert await (await new.call(method)).running == {"output": None} and old.pool.held == 14_000


@in_virtual_time
async def test_stuck_sweep_hides_no_room() -> None:
    pool, half = ResourcePool(6000), _amounts.read_amount("amount", 0.5)
    pool.sweeps.append(lambda: asyncio.sleep(500))
    held = [await pool.hold("gpu", half, f"k{i}") for i in range(12)]
    asyncio.get_running_loop().call_later(4.5, held[0].release)
    await pool.hold("gpu", half, "next")
    assert now() == pytest.approx(5)
    with pytest.raises(limpet.HookError, match=r"for 0\.5 of .* but 6 of"):
        await pool.hold("gpu", half, "last")
    assert now() == pytest.approx(25)


def test_class_with_only_a_resource_is_swept_every_few_seconds() -> None:
    for members, is_quick in ({}, False), ({"gpu": limpet.Resource(1)}, True):
        declared = declaration_of(declare(limpet.Stateful, **members)).cls
        assert Instances(declared, SimpleNamespace()).needs_quick_sweeps == is_quick


# The reports and the log of a worker


async def execute(cls: Any, is_stale: bool = False) -> tuple[list[Any], list[tuple[int, list[int]]]]:
    """Executes one attempt. Returns the worker's requests, and the kinds and times of its reports of the end."""
    requests: list[Any] = []
    reports: list[tuple[int, list[int]]] = []

    async def call(name: str, patience: float, **fields: Any) -> Message:
        requests.append((name, fields))
        return rpc(name).response(is_stale=is_stale)

    def report(action: Message, kind: int, payload: str = "", times: str = "", *_: Any, **fields: Any) -> Any:
        if times:
            reports.append((kind, [int(part) for part in times.split(",")]))
        return asyncio.ensure_future(asyncio.sleep(0))

    link: Any = Link(SETTINGS)
    link.call, link.report, link.send_report = call, report, report
    link.post = thread.Mailbox(asyncio.get_running_loop()).post
    declared = declaration_of(cls).cls
    handler = Handler("thing", Instances(declared, SimpleNamespace()), declared.methods["look"])
    executor = Executor(link, {"look": handler}, object)
    metadata = '{"limpet.pin.key":"k","limpet.pin.fence":"7"}'
    fields = {"action_id": "look", "action_payload": '{"input":{}}', "additional_metadata": metadata}
    executor.receive(rpc("Listen").response(task_run_external_id="a", action_type=START, **fields))
    await wait_until(lambda: not executor._latest)
    link.post((flushed := asyncio.Event()).set)
    await flushed.wait()
    await asyncio.gather(*link._unsent)
    assert not executor.tasks and not executor.shared_tasks
    return requests, reports


async def test_stale_claim_is_neither_reported_nor_logged(logged: list[str], monkeypatch: Any) -> None:
    monkeypatch.setattr("limpet._adapter._sdk.adapter_if_used", lambda: None)
    requests, reports = await execute(declare(limpet.Stateful, gpu=limpet.Resource(1.5)), is_stale=True)
    assert requests == [("ClaimResource", {"key": {"space": "thing", "key": "k", "fence": 7}, "amount": 1500})]
    assert not reports and not logged


async def fail(self: Any) -> None:
    raise OSError("broken")


async def fail_early(self: Any) -> None:
    self._limpet_task.fail(OSError("reported while the method runs"))
    await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("members", "kind", "has_method_time"),
    [
        ({}, COMPLETED, True),
        ({"load": fail}, FAILED, False),
        ({"gpu": limpet.Resource(lambda key: 0)}, FAILED, False),
        ({"look": fail}, FAILED, True),
        ({"look": fail_early}, FAILED, True),
    ],
)
async def test_only_a_failed_load_has_no_time_for_the_method(
    members: dict[str, Any], kind: int, has_method_time: bool, monkeypatch: Any
) -> None:
    monkeypatch.setattr("limpet._adapter._sdk.adapter_if_used", lambda: None)
    requests, [(reported, (load, method, _))] = await execute(declare(limpet.Stateful, **members))
    assert (reported, load > 0, method > 0) == (kind, True, has_method_time) and not requests
