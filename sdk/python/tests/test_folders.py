"""The declaration of a folder, and its life around `load` and `close`. The contract has the ordinary cases."""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any

import limpet
import pytest
from limpet._app import Target
from limpet._base import _log
from limpet._base._settings import Settings
from limpet._call import declaration_of
from limpet._cluster import _workflows
from limpet._instances._instances import Instances
from limpet._wire.messages import message_type
from limpet.testing import FakeCluster
from tests.scripted import keys_of
from tests.virtual_time import in_virtual_time

from tests import test_instances


def declare(base: Any = limpet.Stored, app: limpet.App | None = None, keep: str | None = None, **members: Any) -> Any:
    async def look(self: Any) -> None: ...

    has_save = members.get("save", getattr(base, "save", limpet.Stateful.save)) is not limpet.Stateful.save
    return (app or limpet.App()).stateful(keep=keep, saves="on_leave" if has_save else None)(
        type("Thing", (base,), {"look": look, **members})
    )


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({}, "sticky"),
        ({"sticky": "soft"}, "sticky of a Folder is 'soft': must be 'SOFT' or 'HARD'"),
        ({"sticky": "HARD", "wait": "0s"}, "wait of a Folder is '0s': must not be set"),
        *[({"sticky": "SOFT", "wait": wait}, "from 0s to 24h") for wait in ("24h1s", 40, "", timedelta(seconds=-1))],
    ],
)
def test_bad_options(options: dict[str, Any], problem: str) -> None:
    with pytest.raises((TypeError, ValueError), match=problem):
        limpet.Folder(**options)


def test_only_a_stored_class_has_a_folder_and_only_one() -> None:
    folder = limpet.Folder(sticky="SOFT")
    with pytest.raises(TypeError, match=r"Thing\.files is a Folder.*limpet\.Stored"):
        declare(limpet.Stateful, files=folder)
    with pytest.raises(TypeError, match="the folders a and b"):
        declare(declare(a=folder), b=limpet.Folder(sticky="SOFT"))
    with pytest.raises(AttributeError, match="belongs to no key"):
        print(declare(a=folder).a.path)


def test_registration_has_the_options_and_the_disk() -> None:
    classes = {
        "default": declare(folder=limpet.Folder(sticky="SOFT")),
        "impatient": declare(keep="1h", folder=limpet.Folder(sticky="SOFT", wait="0s")),
        "empty": declare(folder=limpet.Folder(sticky="SOFT", wait="0s")),
        "inherited": declare(declare(folder=limpet.Folder(sticky="HARD"))),
        "plain": declare(),
    }
    header = _workflows.worker_classes({space: declaration_of(cls).cls for space, cls in classes.items()}, "d1")
    decoded = message_type("WorkerClasses").FromString(header)
    assert decoded.disk == "d1" and all(one.HasField("stored") for one in decoded.classes)
    assert [one.space for one in decoded.classes if not one.HasField("folder")] == ["plain"]
    assert [(c.space, c.folder.hard, c.folder.wait_ms, c.folder.keep_ms) for c in decoded.classes] == [
        ("default", False, 40_000, 0),
        ("impatient", False, 0, 3_600_000),
        ("empty", False, 0, 0),
        ("inherited", True, 0, 0),
        ("plain", False, 0, 0),
    ]


def test_only_a_worker_with_a_folder_needs_a_disk(monkeypatch: Any, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("LIMPET_DISK", raising=False)
    app = limpet.App()
    app._target = Target(Settings("token", ("127.0.0.1:1",), "", None))
    declare(app=app, folder=limpet.Folder(sticky="SOFT"))
    assert app.worker("w", classes=[declare()], disk="unused")._duties is None
    with pytest.raises(ValueError, match=r"Thing has a Folder.*LIMPET_DISK"):
        app.worker("w")
    for bad in ("", 5, b"work", "a\0"):
        with pytest.raises(ValueError, match="must be the path of a directory"):
            app.worker("w", disk=bad)
    monkeypatch.setenv("LIMPET_DISK", "/from/variable")
    assert app.worker("w")._duties.disk.path == "/from/variable"
    assert app.worker("w", disk=Path("work"))._duties.disk.path == str(Path.cwd() / "work")


async def test_folder_is_neither_state_nor_shared_between_keys(monkeypatch: Any) -> None:
    logged: list[str] = []
    monkeypatch.setattr(_log, "warning", logged.append)
    monkeypatch.setattr(_log, "error", logged.append)

    @dataclass
    class State:
        paths: list[Path] = field(default_factory=list)

    def init(self: Any) -> None:
        self.root, self.kept = self.folder.path, self.folder

    async with keys_of(State, folder=limpet.Folder(sticky="HARD"), __init__=init) as keys:
        for key in "ann", "bob", "ann":
            await keys.do("self.state.paths.append(self.folder.path); assert self.kept.path == self.root", key)
        assert keys.stored("ann") == {"paths": [str(keys.cluster.instance(keys.cls, "ann").root)] * 2}
        assert keys.stored("bob")["paths"][0] not in keys.stored("ann")["paths"]
        with pytest.raises(limpet.CallError, match="can't assign to a Folder"):
            await keys.do("self.folder = None")
    assert not logged


async def test_fake_keeps_a_folder_in_an_import_and_deletes_it_at_expiry() -> None:
    async def where(self: Any) -> Path:
        return self.folder.path

    app = limpet.App()
    cls = declare(app=app, keep="1h", folder=limpet.Folder(sticky="SOFT"), where=where)
    async with FakeCluster(app) as cluster:
        path = await cls.key("k").where()
        await cluster.set_state(cls, "k", {"a": 1})
        await cluster.kill_worker()
        assert await cls.key("k").where() == path and path.is_dir()
        await cluster.advance("2h")
        assert not path.exists() and await limpet.list_keys(cls) == []


# Orders of events that only a real cluster produces


class Locked:
    """Implements `LockedFolder`."""

    path, is_new, is_lost, is_closed = Path("/disk/folder"), True, False, False

    def __init__(self, worker: "Worker", on_lost: Callable[[], object]) -> None:
        self.worker, self.on_lost = worker, on_lost

    async def mark_loaded(self) -> bool:
        return await self.worker.reach("mark") is not False

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            self.worker.events.append("unlock")


class Task(test_instances.Task):
    stored_version = ""
    worker: "Worker"
    method: Any = None
    running: asyncio.Task[Any]

    def cancel(self, reason: str) -> None:
        self.is_cancelled = True
        asyncio.get_running_loop().call_soon(self.running.cancel)

    def fail(self, error: Exception) -> None:
        self.cancel(str(error))

    def attach_commit(self, commit: object) -> None: ...

    async def open_folder(self, fence: int, on_lost: Callable[[], object]) -> Locked | None:
        if await self.worker.reach(f"open {fence}") is False:
            return None
        self.worker.locked = Locked(self.worker, on_lost)
        return self.worker.locked


class Worker:
    """`script` has the outcome of an event: an error to raise, a function to await, or False for "stale"."""

    locked: Locked

    def __init__(self, script: dict[str, Any]) -> None:
        self.events: list[str] = []
        self.script = script
        worker = self

        @limpet.App().stateful
        class Thing(limpet.Stored):
            folder = limpet.Folder(sticky="HARD")

            def __init__(self) -> None:
                if error := script.get("init"):
                    raise error

            async def load(self) -> None:
                await worker.reach("load")

            async def close(self) -> None:
                assert self.folder.path == Locked.path
                await worker.reach("close")

            async def work(self) -> None:
                await worker.reach("work")

            @limpet.method(shared=True)
            async def peek(self) -> None:
                await worker.reach("peek")

        async def find_stale(fences: dict[str, int]) -> list[str]:
            return list(fences)

        self.cls = declaration_of(Thing).cls
        self.instances = Instances(self.cls, find_stale, asyncio.get_running_loop().time)

    async def reach(self, event: str) -> Any:
        self.events.append(event)
        if isinstance(outcome := self.script.pop(event, None), Exception):
            raise outcome
        return await outcome() if callable(outcome) else outcome

    async def call(self, method: str = "work", fence: int = 1) -> Task:
        """Starts a call, and lets one second pass."""
        task = Task("k", fence)
        task.worker, task.method = self, self.cls.methods[method]
        task.running = asyncio.create_task(self.instances.call(task.method, {}, task))
        await asyncio.sleep(1)
        return task


@pytest.mark.parametrize(
    ("script", "events", "error"),
    [
        ({"open 1": False}, [], None),
        ({"open 1": OSError("full")}, [], limpet.HookError),
        ({"open 1": limpet.NonRetryableError("older")}, [], limpet.NonRetryableError),
        ({"init": ValueError()}, ["unlock"], limpet.HookError),
        ({"load": ValueError(), "close": ValueError()}, ["load", "close", "unlock"], limpet.HookError),
        ({"mark": False}, ["load", "mark", "close", "unlock"], None),
        ({"mark": OSError("full")}, ["load", "mark", "close", "unlock"], limpet.HookError),
    ],
)
@pytest.mark.parametrize("method", ["work", "peek"])
@in_virtual_time
async def test_load_that_ends_early_unlocks(script: Any, events: list[str], error: Any, method: str) -> None:
    worker = Worker(dict(script))
    task = await worker.call(method)
    assert worker.events == ["open 1", *events] and not worker.instances._entries
    assert type(task.running.exception()) is error if error else task.is_cancelled and task.running.cancelled()


@in_virtual_time
async def test_no_method_runs_before_the_mark_and_a_new_fence_opens_again() -> None:
    worker = Worker({"mark": lambda: asyncio.sleep(5)})
    await worker.call()
    await worker.call("peek")
    assert worker.events == ["open 1", "load", "mark"]
    await asyncio.sleep(5)
    assert sorted(worker.events[3:]) == ["peek", "work"]
    await worker.call(fence=2)
    await worker.instances.sweep_unused()
    assert worker.events[5:] == ["close", "unlock", "open 2", "load", "mark", "work", "close", "unlock"]


@in_virtual_time
async def test_wait_for_the_lock_ends_with_its_call() -> None:
    worker = Worker({"open 1": asyncio.Event().wait})
    (await worker.call()).cancel("timeout")
    await worker.call()
    assert worker.events == ["open 1", "open 1", "load", "mark", "work"]


@pytest.mark.parametrize("method", ["work", "peek"])
@in_virtual_time
async def test_abandoned_method_keeps_the_lock(method: str) -> None:
    go = asyncio.Event()

    async def stall() -> None:
        while not go.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await go.wait()

    worker = Worker({method: stall})
    (await worker.call(method)).cancel("timeout")
    with contextlib.suppress(limpet.NonRetryableError):
        await worker.instances.free(Task("k", 1), "released")
    await asyncio.sleep(100)
    assert worker.events[-2:] == [method, "close"]
    go.set()
    await asyncio.sleep(1)
    assert worker.events[-1] == "unlock"


@pytest.mark.parametrize("running", ["nothing", "load", "work", "peek"])
@in_virtual_time
async def test_lost_lock_closes_the_instance(running: str) -> None:
    worker = Worker({running: asyncio.Event().wait})
    task = await worker.call("peek" if running == "peek" else "work")
    worker.locked.is_lost = True
    worker.locked.on_lost()
    await asyncio.sleep(1)
    assert worker.events[-2:] == ["close", "unlock"] and task.running.done() and not worker.instances._entries
    await asyncio.gather(task.running, return_exceptions=True)
