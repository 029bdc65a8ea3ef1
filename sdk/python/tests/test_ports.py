"""The declaration of ports, their life around `load` and `close`, and the fake's processes.

The contract has the ordinary cases.
"""

import asyncio
import contextlib
import json
import os
import socket
import sys
import urllib.request
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any

import limpet
import pytest
from limpet._call import declaration_of
from limpet._cluster import _workflows
from limpet._instances._instances import Instances
from limpet._wire.messages import message_type
from limpet.testing import FakeCluster, _fake_ports
from tests.scripted import keys_of
from tests.test_folders import declare
from tests.virtual_time import in_virtual_time, now

from tests import test_folders


@pytest.mark.parametrize("grace", ["1h1s", 30, "", None, timedelta(seconds=-1)])
def test_bad_grace(grace: Any) -> None:
    with pytest.raises(ValueError, match=r"grace of a Port is .*from 0s to 1h"):
        limpet.Port(grace=grace)


@pytest.mark.parametrize("address", ["Public", "127.0.0.1", "", None, True])
def test_bad_address(address: Any) -> None:
    with pytest.raises(ValueError, match=r"address of a Port is .*'local' or 'public'"):
        limpet.Port(address=address)


@pytest.mark.parametrize(
    ("members", "problem"),
    [
        ({f"p{number}": limpet.Port() for number in range(9)}, "9 ports, but the limit is 8"),
        ({"wéb": limpet.Port()}, "1 to 32 ASCII"),
        ({"w" * 33: limpet.Port()}, "1 to 32 ASCII"),
        (dict.fromkeys("ab", limpet.Port()), r"Thing\.b is the same Port as a"),
        ({"web": limpet.Port(), "limpet-load": lambda self: None}, "limpet-load"),
        ({"key": limpet.Port()}, "needs another name"),
    ],
)
def test_bad_declaration(members: dict[str, Any], problem: str) -> None:
    with pytest.raises(TypeError, match=problem):
        declare(limpet.Stateful, **members)


def test_registration_has_the_ports_and_the_method_that_loads() -> None:
    class OnlyPort:
        web = limpet.Port(grace="0s")

    classes = {
        "only": limpet.App().stateful(OnlyPort),
        "kept": declare(declare(web=limpet.Port()), keep="1h", api=limpet.Port(grace="1h")),
        "removed": declare(declare(web=limpet.Port()), web=None),
    }
    declared = {space: declaration_of(cls).cls for space, cls in classes.items()}
    decoded = message_type("WorkerClasses").FromString(_workflows.worker_classes(declared))
    assert [(c.space, c.HasField("ports"), c.ports.keep_ms) for c in decoded.classes] == [
        ("only", True, 0),
        ("kept", True, 3_600_000),
        ("removed", False, 0),  # each stored class is registered
    ]
    assert list(declared["kept"].ports) == ["api", "web"] and declared["removed"].load_method is None
    workflow = _workflows.method_workflow("only", declared["only"].load_method)
    assert (workflow.name, workflow.tasks[0].timeout) == ("only.limpet-load", "600s")
    with pytest.raises(AttributeError, match="can't be called from outside"):
        getattr(classes["only"].key("k"), "limpet-load")
    with pytest.raises(AttributeError, match="belongs to no key"):
        print(classes["only"].web.number)


async def test_bad_tickets_and_urls() -> None:
    cls = declare(app=(app := limpet.App()), web=limpet.Port(), api=limpet.Port())
    async with FakeCluster(app):
        assert await limpet.create_ticket(cls, "k", user="ada", ports=["web"])
        for creating, problem in [
            (limpet.create_ticket(cls, "k", user="ada", ports="web"), "must be a list"),
            (limpet.create_ticket(cls, "k", user="ada", ports=["Web"]), "ports has 'Web'.*api, web"),
            (limpet.create_url(cls, "k", "look", user="ada"), "port is 'look'.*api, web"),
            (limpet.create_url(cls, "k", cls.web, user="ada"), "port is <Port>"),
            (limpet.create_url(cls, "k", "web", user=""), "user is ''"),
            (limpet.create_url(cls, "k", "web", user="ada", ttl="8d"), "ttl is '8d'.*7d"),
            (limpet.create_url(declare(), "k", "web", user="ada"), "Thing has no port"),
        ]:
            with pytest.raises(ValueError, match=problem):
                await creating


@pytest.mark.parametrize(
    ("arguments", "options", "problem"),
    [
        ("npx vite", {}, "no shell splits it"),
        ([], {}, "must begin with the name of a program"),
        (["server", "--port", 80], {}, r"arguments\[2\] has the type int"),
        (["a\0"], {}, r"arguments\[0\] contains"),
        (["a"], {"cwd": "\udcff"}, "cwd contains"),
        (["a"], {"env": ["A=1"]}, "env has the type list"),
        (["a"], {"env": {"A=": "1"}}, "env has the name 'A='"),
        (["a"], {"env": {"A": None}}, r"env\['A'\] has the type NoneType"),
        (["/missing/program"], {}, "(?s)can't start the server of the port web.*/missing/program"),
        (["sh", "-c", "echo no license >&2; exit 3"], {}, "(?s)no license.*status 3"),
        (["a"], {"wait": "no"}, "wait is 'no': must be True or False"),
    ],
)
async def test_bad_start(arguments: Any, options: Any, problem: str) -> None:
    async with keys_of(dict, web=limpet.Port()) as keys:
        with pytest.raises(limpet.CallError, match=problem):
            await keys.run(lambda self: self.web.start(arguments, **options))


# The fake's processes

SERVER = """
import json, os, signal, socket, sys
if "stubborn" in sys.argv:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
listener = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
while True:
    with listener.accept()[0] as connection:
        if connection.recv(9999):
            facts = {"pid": os.getpid(), "cwd": os.getcwd(), "env": dict(os.environ)}
            connection.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + json.dumps(facts).encode())
"""
COMMAND = [Path(sys.executable), "-S", "-c", SERVER]


def get(url: str) -> Any:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as answer:
        return json.load(answer)


def is_running(pid: int) -> bool:
    with contextlib.suppress(ProcessLookupError):
        return not os.kill(pid, 0)
    return False


async def test_fake_starts_a_process_for_each_instance(monkeypatch: Any, tmp_path: Path) -> None:
    monkeypatch.setenv("SECRET", "1")
    monkeypatch.setattr(_fake_ports, "_TERM_SECONDS", 0.05)
    monkeypatch.chdir(tmp_path.parent)

    async def load(self: Any) -> None:
        await self.web.start([*COMMAND, self.key], cwd=tmp_path.name, env={"KEY": self.key, "PORT": "1"})

    async def visit(key: str) -> Any:
        return get(await asyncio.to_thread(limpet.blocking.create_url, keys.cls, key, "web", user="ada"))

    async with keys_of(dict, web=limpet.Port(), load=load) as keys:
        first, again, other = await asyncio.gather(visit("ann"), visit("ann"), visit("stubborn"))
        assert first == again and first["cwd"] == str(tmp_path.resolve())
        assert (first["env"]["KEY"], other["env"]["KEY"]) == ("ann", "stubborn") and "SECRET" not in first["env"]
        own_url = await keys.run(lambda self: limpet.create_url(keys.cls, self.key, "web", user="ada"))
        assert own_url == f"http://127.0.0.1:{first['env']['PORT']}/" and keys.stored() == {}

        ends = [lambda: keys.run(lambda self: self.web.start(COMMAND)), keys.reload, keys.cluster.kill_worker]
        for end in ends:
            pid = (await visit("ann"))["pid"]
            await end()
            assert not is_running(pid)
        last = [(await visit(key))["pid"] for key in ("ann", "stubborn")]
        port = keys.cluster.instance(keys.cls, "ann").web
    assert not any(map(is_running, last))
    with pytest.raises(OSError, match="its instance is closed"):
        await port.start(COMMAND)


async def test_cancelled_start_ends_the_process_of_the_fake(tmp_path: Path) -> None:
    async def start_and_cancel(self: Any) -> None:
        starting = asyncio.create_task(self.web.start(["sh", "-c", "echo $$ >pid; exec sleep 99"], cwd=tmp_path))
        while not ((file := tmp_path / "pid").exists() and file.read_text()):
            await asyncio.sleep(0.01)
        starting.cancel()
        await asyncio.wait([starting])
        assert not is_running(int(file.read_text()))
        socket.create_server(("127.0.0.1", self.web.number)).close()

    async with keys_of(dict, web=limpet.Port()) as keys:
        await keys.run(start_and_cancel)


# Orders of events that only a real cluster produces


class Opened:
    """Implements `OpenPorts`."""

    is_ready = needs_reload = is_closed = False
    ended_calls = 0
    numbers: Mapping[str, int] = {"web": 20_000}

    def __init__(self, worker: "Worker") -> None:
        self.worker = worker

    def note_call_end(self) -> None:
        self.ended_calls += 1

    async def mark_ready(self) -> None:
        await self.worker.reach("ready")
        self.is_ready = True

    async def drain(self, seconds: float) -> None:
        self.is_ready = False
        await self.worker.reach(f"drain {seconds:.0f}")

    async def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            await self.worker.reach("end")
            await asyncio.sleep(0.1)
            self.worker.events.append("ended")


class Task(test_folders.Task):
    worker: "Worker"

    async def open_ports(self, fence: int, ports: object, folder: object) -> Opened:
        assert folder is self.worker.locked
        await self.worker.reach(f"reserve {fence}")
        self.worker.opened = Opened(self.worker)
        return self.worker.opened

    async def load_state(self) -> Any:
        return "", {}, {}


class Worker(test_folders.Worker):
    """Its class also has a port and `save`."""

    opened: Opened

    def __init__(self, script: dict[str, Any]) -> None:
        super().__init__(script)

        async def save(instance: Any) -> None:
            assert instance.web.number == 20_000
            await self.reach("save")

        async def find_stale(fences: dict[str, int]) -> list[str]:
            return list(fences)

        self.cls = declaration_of(declare(self.cls.type, web=limpet.Port(), save=save)).cls
        self.instances = Instances(self.cls, find_stale, now)

    async def call(self, method: str = "work", fence: int = 1) -> Task:
        task = Task("k", fence)
        task.worker, task.method = self, self.cls.methods.get(method, self.cls.load_method)
        task.running = asyncio.create_task(self.instances.call(task.method, {}, task))
        await asyncio.sleep(1)
        return task

    def take_events(self) -> list[str]:
        events, self.events = self.events, []
        return events


LOAD = ["open 1", "reserve 1", "load", "mark", "ready"]
RELEASE = ["end", "ended", "unlock"]


@pytest.mark.parametrize(
    ("script", "events"),
    [
        ({"reserve 1": OSError("none is free")}, [*LOAD[:2], "unlock"]),
        ({"init": ValueError()}, [*LOAD[:2], *RELEASE]),
        ({"load": ValueError(), "close": ValueError()}, [*LOAD[:3], "close", *RELEASE]),
        ({"mark": OSError("full")}, [*LOAD[:4], "close", *RELEASE]),
        ({"ready": OSError("lost")}, [*LOAD, "close", *RELEASE]),
    ],
)
@pytest.mark.parametrize("method", ["limpet-load", "peek"])
@in_virtual_time
async def test_failed_load_ends_the_processes_before_the_unlock(script: Any, events: list[str], method: str) -> None:
    worker = Worker(dict(script))
    task = await worker.call(method)
    assert worker.events == events and not worker.instances._entries
    assert type(task.running.exception()) is limpet.HookError


@in_virtual_time
async def test_load_that_outlasts_its_call_admits_connections() -> None:
    worker = Worker({"reserve 1": asyncio.Event().wait, "load": lambda: asyncio.sleep(5)})
    (await worker.call()).cancel("timeout")
    (await worker.call()).cancel("timeout")
    await asyncio.sleep(10)
    assert worker.events == [*LOAD[:2], "unlock", *LOAD]


@pytest.mark.parametrize(
    ("way", "events"),
    [
        ("free", ["drain 300", "save"]),
        ("free in a stop", ["drain 10", "save"]),
        ("free with a higher fence", ["drain 0"]),
        ("sweep", ["drain 0"]),
        ("stop", ["drain 0"]),
    ],
)
@in_virtual_time
async def test_connections_end_before_close_and_only_a_free_run_waits_for_them(way: str, events: list[str]) -> None:
    worker = Worker({})
    assert (await worker.call("limpet-load")).running.result() == {"output": None}
    assert worker.take_events() == LOAD
    if way == "free in a stop":
        worker.instances.begin_stop(now() + 20)
    if way.startswith("free"):
        await worker.instances.free(Task("k", 2 if "higher" in way else 1))
    else:
        await (worker.instances.sweep_unused() if way == "sweep" else worker.instances.close_all())
    assert worker.events == [*events, "close", *RELEASE]


@in_virtual_time
async def test_next_instance_waits_for_the_processes_even_after_a_cancellation() -> None:
    worker = Worker({"end": lambda: asyncio.sleep(5)})
    await worker.call()
    (await worker.call(fence=2)).cancel("timeout")
    await worker.call(fence=2)
    await asyncio.sleep(5)
    ending = ["drain 0", "close", *RELEASE]
    assert worker.events[len(LOAD) :] == ["work", *ending, "open 2", "reserve 2", *LOAD[2:], "work"]


@in_virtual_time
async def test_key_that_stays_after_a_cancelled_free_run_admits_connections_again() -> None:
    worker = Worker({"drain 300": asyncio.Event().wait})
    await worker.call()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(worker.instances.free(Task("k", 1)), 1)
    await worker.call("limpet-load")
    await worker.call("limpet-load")
    assert worker.events == [*LOAD, "work", "drain 300", "ready"]


@pytest.mark.parametrize("method", ["work", "peek"])
@pytest.mark.parametrize(("fence", "saves", "next_fence"), [(1, ["save"], 11), (2, [], 2)])
@in_virtual_time
async def test_lost_ports_lose_no_changes(method: str, fence: int, saves: list[str], next_fence: int) -> None:
    worker = Worker({})
    await worker.call()
    worker.take_events()
    worker.opened.needs_reload = True
    await worker.call(method, fence)
    assert worker.events == [
        *saves,
        "drain 0",
        "close",
        *RELEASE,
        f"open {next_fence}",
        f"reserve {next_fence}",
        *LOAD[2:],
        method,
    ]


RELOAD = ["save", "drain 0", "close", *RELEASE, "open 11", "reserve 11", *LOAD[2:]]


@in_virtual_time
async def test_reload_waits_for_the_running_call_but_a_shared_call_beside_it_does_not() -> None:
    worker = Worker({"work": (go := asyncio.Event()).wait})
    await worker.call()
    worker.take_events()
    worker.opened.needs_reload = True
    await worker.call("limpet-load")
    await worker.call("peek")
    assert worker.take_events() == ["peek"] and (old := worker.opened).ended_calls == 0
    go.set()
    await asyncio.sleep(1)
    assert worker.events == RELOAD and old.ended_calls == 1


@in_virtual_time
async def test_shared_call_from_before_the_latest_commit_causes_no_reload(monkeypatch: pytest.MonkeyPatch) -> None:
    worker = Worker({})
    await worker.call()
    worker.opened.needs_reload = True
    monkeypatch.setattr(Task, "stored_version", "older")
    await worker.call("peek")
    assert worker.events == [*LOAD, "work", "peek"]


@in_virtual_time
async def test_shared_calls_wait_for_a_reload_that_has_begun() -> None:
    worker = Worker({"save": lambda: asyncio.sleep(3)})
    await worker.call()
    worker.take_events()
    worker.opened.needs_reload = True
    await worker.call("peek")
    await worker.call("peek")
    await asyncio.sleep(3)
    assert worker.events == [*RELOAD, "peek", "peek"]


@pytest.mark.parametrize(
    ("method", "error", "events"),
    [
        ("limpet-load", OSError(), ["save"]),
        ("work", OSError(), ["save", "work"]),
        ("peek", OSError(), ["save", "peek"]),
        ("limpet-load", limpet.NonRetryableError("the server had the data"), RELOAD),
    ],
)
@in_virtual_time
async def test_failed_save_delays_a_reload_unless_it_gives_up(method: str, error: Exception, events: list[str]) -> None:
    worker = Worker({"save": error})
    await worker.call()
    worker.take_events()
    worker.opened.needs_reload = True
    task = await worker.call(method)
    assert worker.take_events() == events and bool(task.running.exception()) == (events == ["save"])
    assert worker.instances.unsaved == (events == RELOAD)
    await worker.call("limpet-load")
    assert worker.events == ([] if events == RELOAD else RELOAD)


@in_virtual_time
async def test_stalled_method_keeps_its_folder_but_not_its_servers() -> None:
    worker = Worker({"work": (go := asyncio.Event()).wait})
    task = await worker.call()
    with pytest.raises(limpet.NonRetryableError):
        await worker.instances.free(Task("k", 1), "released")
    assert worker.events[-3:] == ["close", "end", "ended"]
    go.set()
    await asyncio.gather(task.running, return_exceptions=True)
