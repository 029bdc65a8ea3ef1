"""The probe of the Python library. driver.py describes its modes and steps."""

import asyncio
import contextlib
import ctypes
import dataclasses
import datetime
import functools
import json
import logging
import os
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated, Any

import limpet
from pydantic import AfterValidator

app = limpet.App()
background = set()
handles = {}
CONSTANT = ["start"]
log = logging.getLogger("probe")
logging.root.setLevel(logging.INFO)


def spawn(work):
    background.add(task := asyncio.create_task(work))
    task.add_done_callback(background.discard)
    return task


def file_of(key, name):
    return Path(os.environ["STORE"], f"{key.replace('/', '_')}.{name}")


def note(key, text):
    with file_of(key, "events").open("a") as events:
        events.write(text + "\n")


def begin_hook(key, hook):
    if file_of(key, "log").exists():
        log.info("in %s", hook)
    note(key, hook)
    if (file := file_of(key, f"fail-{hook}")).exists():
        how, *later = file.read_text().split() or ["always"]
        if how != "always":
            file.write_text(" ".join(later)) if later else file.unlink()
        if how == "app":
            raise limpet.AppError("store", "the store is down")
        raise {"final": limpet.NonRetryableError, "crash": SystemExit}.get(how, OSError)("the store is down")


async def hold(key, hook):
    while file_of(key, f"hold-{hook}").exists():
        await asyncio.sleep(0.01)


async def run_steps_of_hook(instance, hook):
    if (file := file_of(instance.key, f"{hook}-steps")).exists():
        steps = json.loads(file.read_text())
        file.unlink()
        await instance.run(steps)


async def outlast():
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.Event().wait()


class Response:
    def __init__(self):
        self.authorization = "sk_secret"


class GatewayError(Exception):
    def __init__(self, message):
        super().__init__(message)
        self.response = Response()


async def race(how, branches):
    tasks = [spawn(branch) for branch in branches]
    if how != "wait":
        return await next(asyncio.as_completed(tasks))
    done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    return next(task for task in tasks if task in done).result()


class Queue:
    """Has one consumer, which inherits the context of the call that has found the queue empty."""

    def __init__(self):
        self._jobs = []

    def add(self, job):
        self._jobs.append((job, outcome := asyncio.get_running_loop().create_future()))
        if len(self._jobs) == 1:
            spawn(self._consume())
        return outcome

    async def _consume(self):
        while self._jobs:
            job, outcome = self._jobs[0]
            try:
                outcome.set_result(await job())
            except Exception as error:
                outcome.set_exception(error)
            finally:
                del self._jobs[0]


queue = Queue()


def options_of(step):
    flags = {name: step.get(name, False) for name in ("retry", "independent")}
    return {"at_most_once": step["do"].endswith("-once"), **flags}


async def execute(instance, step, result):
    """Executes a step that all classes have for the scenarios of `limpet.step`, or else a step of the class."""
    key, text, steps = instance.key, step["text"], step.get("steps", [])

    def put(*values):
        result.setdefault("values", []).extend(values)

    async def execute_all(steps) -> dict[str, Any]:
        inner = {"values": []}
        for one in steps:
            await execute(instance, one, inner)
        return inner

    async def attempt():
        try:
            return (await execute_all(steps))["values"]
        except limpet.StepInterrupted as error:
            return [f"interrupted {error.name} {error.step_id}"]
        except limpet.AppError as error:
            return [f"refused {error.code} {error}"]
        except Exception as error:
            return [f"error {error}"]

    async def detach():
        try:
            await attempt()
        finally:
            file_of(key, text).touch()

    async def job(call):
        note(key, f"call={call.id} user={call.user or ''}")
        return await (call.step(text, execute_all, steps, at_most_once=True) if text else call.run(execute_all, steps))

    match step["do"]:
        case "step" | "step-once":
            put(*(await limpet.step(text, execute_all, steps, **options_of(step)))["values"])
        case "within":
            put(*(await asyncio.wait_for(execute_all(steps), int(text) / 1000))["values"])
        case "handle":
            handles[key] = limpet.current_call()
        case "handle-step":
            put(*(await handles[key].step(text, execute_all, steps))["values"])
        case "yielding" | "yielding-once":
            await loop_over_step(instance, step, result)
        case "numbers":
            put(*map(str, range(int(text))))
        case "sizes":
            put(*(str(len(value)) for value in (await execute_all(steps))["values"]))
        case "chunk":
            await instance.stream("x" * int(text))
        case "draw":
            note(key, text)
            put(f"{text}{file_of(key, 'events').read_text().split().count(text)}")
        case "big":
            put("x" * int(text))
        case "read":
            put(*instance.state.lines)
        case "step-id":
            note(key, f"id={limpet.step_id()}")
        case "try":
            put(*await attempt())
        case "together":
            for inner in await asyncio.gather(*(execute_all([one]) for one in steps)):
                put(*inner["values"])
        case "detach":
            spawn(detach())
        case "fallback":
            try:
                inner = await execute_all(steps[:1])
            except Exception:
                inner = await execute_all(steps[1:])
            put(*inner["values"])
        case "finally":
            try:
                await execute_all(steps[:1])
            finally:
                await execute_all(steps[1:])
        case "ask":
            put(*(await method_of(step["call"])(step["call"]["argument"])).get("values", []))
        case "report":
            note(key, f"values={','.join(result.get('values', []))}")
        case "sleep":
            await asyncio.sleep(int(text) / 1000)
        case "fail-rich":
            raise GatewayError(text)
        case "race":
            put(*(await race(text, [execute_all([one]) for one in steps]))["values"])
        case "queue":
            outcome = queue.add(functools.partial(job, limpet.current_call()))
            file_of(key, "queued").touch()
            put(*(await outcome)["values"])
        case "list":
            await use_list(instance, step, result)
        case _:
            await instance._do(step["do"], text, step.get("call"), result)


async def loop_over_step(instance, step, result):
    async def generate() -> AsyncIterator[Any]:
        for one in step.get("steps", []):
            if one["do"] == "nan":
                yield float("nan")
                continue
            await execute(instance, one, inner := {"values": []})
            for value in inner["values"]:
                yield value

    items = limpet.yielding_step(step["text"], generate, **options_of(step))
    async for item in items:
        result.setdefault("values", []).append(item)
        for one in step["body"].get(item, []):
            if one["do"] == "break":
                return await items.aclose() if one["text"] == "close" else None
            await execute(instance, one, result)


def check_text(text):
    if file_of(text, "unfit").exists():
        raise ValueError("the text is outdated")
    return text


def describe_item(item):
    if isinstance(item, str):
        return item
    assert item.error
    return f"json {item.position} {json.dumps(item.value, separators=(',', ':'))}"


async def use_list(instance, step, result):
    name, operation, text = step["text"].split(" ", 2)
    items, values = getattr(instance, name), result.setdefault("values", [])
    if operation.startswith("json-"):
        items, operation = items.or_json(), operation.removeprefix("json-")
    match operation:
        case "append":
            items.append(text)
        case "fill":
            count, size = map(int, text.split())
            items.extend([str(len(items) + number).ljust(size, "x") for number in range(count)])
        case "move":
            items.extend(instance.state.lines)
            instance.state.lines = []
        case "clear":
            items.clear()
        case "truncate":
            items.truncate(int(text))
        case "pop":
            try:
                values.append(await items.pop())
            except IndexError:
                values.append("empty")
        case "note":
            note(instance.key, f"length={len(items)}")
        case "length":
            values.append(str(len(items)))
        case "last":
            values += map(describe_item, await items.last(int(text)))
        case "read":
            values += map(describe_item, await items.read(*map(int, text.split())))
        case "each":
            inner = list(step.get("steps", []))
            async for item in items:
                values.append(describe_item(item))
                while inner:
                    await execute(instance, inner.pop(0), result)


class Probe(limpet.Stateful):
    async def load(self) -> None:
        begin_hook(self.key, "load")
        await hold(self.key, "load")
        if self._is_fenced and self._passes_fence():
            self._file("fence").write_text(str(self.fence))
        stored = json.loads(self._file("json").read_text()) if self._file("json").exists() else {"lines": []}
        self.lines, self.last_call = stored["lines"], stored.get("last_call")
        await run_steps_of_hook(self, "load")

    async def save(self) -> None:
        begin_hook(self.key, "save")
        await run_steps_of_hook(self, "save")
        text = json.dumps({"lines": self.lines, "last_call": self.last_call})
        if self._file("late-save").exists():
            self._file("late-save").unlink()
            spawn(self._write_late(text))
            raise TimeoutError("the store has not answered")
        if not self._write(text):
            raise limpet.NonRetryableError("the store has a higher fence")
        await hold(self.key, "save")

    async def close(self) -> None:
        begin_hook(self.key, "close")

    async def run(self, steps: list[Any]) -> dict[str, Any]:
        result = {"lines": self.lines, "fence": str(self.fence), "inner": []}
        for step in steps:
            await execute(self, step, result)
        return result

    @limpet.method(save=True)
    async def saved(self, steps: list[Any]) -> dict[str, Any]:
        return await self.run(steps)

    @limpet.method(retries=1)
    async def retried(self, steps: list[Any]) -> dict[str, Any]:
        return await self.run(steps)

    @limpet.method(timeout="1s")
    async def short(self, steps: list[Any]) -> dict[str, Any]:
        return await self.run(steps)

    async def echo(self, value: Any) -> Any:
        return value

    async def number(self, value: int) -> int:
        return value

    async def reverse(self, blob: dict[str, bytes]) -> dict[str, bytes]:
        return {"data": blob["data"][::-1]}

    async def _do(self, do, text, call, result):
        match do:
            case "add":
                self.lines.append(text)
            case "stream":
                await self.stream(text)
            case "value":
                await self.stream(json.loads(text))
            case "user":
                note(self.key, f"user={limpet.current_user() or ''}")
            case "outlast":
                await outlast()
            case "crash":
                raise SystemExit(text)
            case "run-id":
                await self.stream(self.run_id)
            case "fail-final":
                raise limpet.NonRetryableError(text)
            case "count" | "flood" | "split":
                size = 0 if do == "split" else int(text)
                for chunk in {"count": map(str, range(size)), "flood": ["x" * 2**20] * size, "split": text}[do]:
                    await self.stream(chunk)
            case "mark":
                self._file(text).touch()
            case "wait":
                await self._wait(text)
            case "stall":
                await limpet.to_thread(self._stall, text)
            case "log":
                for number in range(int(text)):
                    log.info("line %d", number)
            case "block":
                ctypes.PyDLL(None).sleep(int(text))  # unlike time.sleep, it holds the interpreter's lock
            case "fail":
                raise ValueError(text)
            case "fail-once" if not self._file("failed").exists():
                self._file("failed").touch()
                raise ValueError("first attempt")
            case "refuse":
                raise limpet.AppError("sold_out", text)
            case "exit":
                await asyncio.gather(self._exit())
            case "nan":
                result["ratio"] = float("nan")
            case "large":
                result["large"] = "x" * 5_000_000
            case "call":
                result["inner"] = (await method_of(call)(call["argument"]))["lines"]
            case "start" | "start-wait":
                started = await limpet.start(method_of(call), call["argument"])
                if do == "start-wait":
                    await started.result()
            case "later":
                spawn(self._later(text, call))

    @property
    def _is_fenced(self):
        return type(self).__name__.startswith("fenced")

    def _passes_fence(self):
        return not self._file("fence").exists() or int(self._file("fence").read_text()) <= self.fence

    def _write(self, text):
        if is_accepted := self._passes_fence():
            self._file("new").write_text(text)
            self._file("new").rename(self._file("json"))
        return is_accepted

    async def _write_late(self, text):
        await self._wait("deliver")
        self._write(text)
        self._file("delivered").touch()

    async def _exit(self):
        sys.exit(2)

    async def _later(self, name, call):
        await self._wait(name)
        await self.stream("late")
        await method_of(call)(call["argument"])
        self._file("later-done").touch()

    async def _wait(self, name):
        while not self._file(name).exists():
            await asyncio.sleep(0.01)

    def _stall(self, name):
        while not self._file(name).exists():
            time.sleep(0.01)
        self.lines.append("stalled")

    def _file(self, name):
        return file_of(self.key, name)


@dataclasses.dataclass
class Nested:
    python: str = ""


@dataclasses.dataclass
class State:
    lines: list[str] = dataclasses.field(default_factory=list)
    python: int = 0
    nested: Nested = dataclasses.field(default_factory=Nested)
    python_blobs: list[bytes] = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class StateWithOther(State):
    other: list[str] = dataclasses.field(default_factory=list)


def define_stored_probe(state_type):
    class StoredProbe(limpet.Stored[state_type]):
        async def load(self) -> None:
            file_of(self.key, "seen").write_text(json.dumps(self.state.lines))
            begin_hook(self.key, "load")
            await hold(self.key, "load")
            await run_steps_of_hook(self, "load")

        async def rollback(self) -> None:
            file_of(self.key, "seen").write_text(json.dumps(self.state.lines))
            begin_hook(self.key, "rollback")
            await run_steps_of_hook(self, "rollback")

        async def close(self) -> None:
            await run_steps_of_hook(self, "close")
            begin_hook(self.key, "close")

        async def run(self, steps: list[Any]) -> dict[str, Any]:
            result = {}
            for step in steps:
                await execute(self, step, result)
            return {"lines": self.state.lines, **result}

        @limpet.method(retries=1)
        async def retried(self, steps: list[Any]) -> dict[str, Any]:
            return await self.run(steps)

        @limpet.method(timeout="1s")
        async def short(self, steps: list[Any]) -> dict[str, Any]:
            return await self.run(steps)

        @limpet.method(retries=2, backoff="2s")
        async def paused(self, steps: list[Any]) -> dict[str, Any]:
            return await self.run(steps)

        @limpet.method(start_timeout="1s")
        async def hasty(self, steps: list[Any]) -> dict[str, Any]:
            return await self.run(steps)

        async def camelCase(self, steps: list[Any]) -> dict[str, Any]:
            return await self.run(steps)

        async def _do(self, do, text, call, result):
            match do:
                case "add" | "grow":
                    self.state.lines.append(text if do == "add" else "x" * int(text))
                case "constant":
                    self.state.lines = CONSTANT
                case "twice":
                    self.state.other = self.state.lines
                case "charge":
                    note(self.key, f"id={limpet.current_call_id()}")
                    await method_of(call | {"idempotency_key": limpet.current_call_id()})(call["argument"])
                case "retry-after":
                    raise limpet.RetryAfterError("later", after=datetime.timedelta(seconds=int(text)))
                case "unordered":
                    await method_of(call)([{"do": "add", "text": "once", "tags": set("abcdefgh")}])
                case "edit":
                    self.state.lines[0] = text
                case "remove":
                    del self.state.lines[int(text)]
                case "blob":
                    self.state.python_blobs.append(bytes.fromhex(text))
                case "invert":
                    self.state.python_blobs[int(text)] = bytes(255 - b for b in self.state.python_blobs[int(text)])
                case "blobs":
                    result["blobs"] = [blob.hex() for blob in self.state.python_blobs]
                case "own":
                    self.state.python, self.state.nested.python = int(text), text
                case "stream" | "value":
                    await self.stream(text if do == "stream" else json.loads(text))
                case "note":
                    note(self.key, text)
                case "mark":
                    file_of(self.key, text).touch()
                case "wait":
                    while not file_of(self.key, text).exists():
                        await asyncio.sleep(0.01)
                case "fail":
                    raise ValueError(text)
                case "fail-once" if not file_of(self.key, "failed").exists():
                    file_of(self.key, "failed").touch()
                    raise ValueError("first attempt")
                case "call":
                    await method_of(call)(call["argument"])
                case "start":
                    await limpet.start(method_of(call), call["argument"])
                case "timer":
                    name, after = text.split()
                    getattr(self.timer(name, after=after), call["method"])(call["argument"])
                case "timer-at":
                    name, date = text.split()
                    timer = self.timer(name, at=datetime.datetime.fromisoformat(date))
                    getattr(timer, call["method"])(call["argument"])
                case "cancel-timer":
                    self.cancel_timer(text)
                case "destroy":
                    self.destroy()
                case "publish":
                    self.publish(json.loads(text))
                case "cursor":
                    result["cursor"] = self.cursor
                case "user":
                    note(self.key, f"user={limpet.current_user() or ''}")
                case "outlast":
                    await outlast()
                case "crash":
                    raise SystemExit(text)
                case "include":
                    await run_steps_of_hook(self, text)
                case "refuse":
                    raise limpet.AppError("sold_out", text)

    return StoredProbe


def define_bare_probe():
    class BareProbe(limpet.Stored[State]):
        calls = 0

        async def run(self, steps: list[Any]) -> dict[str, Any]:
            self.calls += 1
            self.state.lines += [f"{step['text']}:{self.calls}" for step in steps]
            return {"lines": self.state.lines}

    return BareProbe


def add_live_methods(base, version):
    """Returns a subclass with peek and once."""
    has_options = "WITHOUT_OPTIONS" not in os.environ

    class LiveProbe(base):
        if base is not Probe:
            lines = limpet.StoredList(str)
            notes = limpet.StoredList(str)
            checked = limpet.StoredList(Annotated[str, AfterValidator(check_text)])

        async def run(self, steps: list[Any]) -> dict[str, Any]:
            return await super().run(steps) | {"version": version}

        @limpet.method(shared=has_options)
        async def peek(self, steps: list[Any]) -> dict[str, Any]:
            return await self.run(steps)

        @limpet.method(at_most_once=has_options)
        async def once(self, steps: list[Any]) -> dict[str, Any]:
            return await self.run(steps)

    if "WITHOUT_ONCE" in os.environ:
        del LiveProbe.once
    return LiveProbe


def add_folder(base):
    class FolderProbe(base):
        folder = limpet.Folder(sticky="SOFT")

        async def _do(self, do, text, call, result):
            match do:
                case "write":
                    (self.folder.path / text).touch()
                case "path":
                    result.setdefault("values", []).append(str(self.folder.path))
                case "files":
                    names = sorted(os.listdir(self.folder.path))
                    result.setdefault("values", []).extend(["new" if self.folder.is_new else "kept", *names])
                case _:
                    await super()._do(do, text, call, result)

    return FolderProbe


def add_ports(base, options):
    class PortProbe(base):
        web, own = limpet.Port(**options), limpet.Port()
        _server = None

        async def close(self) -> None:
            if self._server:
                self._server.close()
            await super().close()

        async def _do(self, do, text, call, result):
            match do:
                case "serve":
                    folder = {"cwd": self.folder.path} if hasattr(self, "folder") else {}
                    await self.web.start(**(folder | json.loads(text)))
                case "output":
                    file_of(self.key, "output.new").write_text(await self.web.output(), encoding="utf-8")
                    file_of(self.key, "output.new").replace(file_of(self.key, "output"))
                case "connect":
                    (await asyncio.open_connection("127.0.0.1", self.web.number))[1].close()
                    note(self.key, "connected")
                case "listen":
                    self._server = await asyncio.start_server(self._answer, "127.0.0.1", self.own.number)
                case _:
                    await super()._do(do, text, call, result)

        async def _answer(self, reader, writer):
            with contextlib.closing(writer):
                await reader.readuntil(b"\r\n\r\n")
                writer.write(f"HTTP/1.0 200 OK\r\n\r\n{self.key} {self.fence}".encode())

    return PortProbe


async def read_amount(key):
    file_of(key, "asked").touch()
    if not file_of(key, "amount").exists():
        raise ValueError("no size")
    return float(file_of(key, "amount").read_text())


def add_resource(base, amount):
    class SizedProbe(base):
        gpu = limpet.Resource(amount)

        async def _do(self, do, text, call, result):
            if do == "amount":
                result.setdefault("values", []).append(str(self.gpu.amount))
            else:
                await super()._do(do, text, call, result)

    return SizedProbe


def add_ring(base):
    class GuardedProbe(base):
        @limpet.method(timer_only="WITHOUT_OPTIONS" not in os.environ)
        async def ring(self, steps: list[Any]) -> dict[str, Any]:
            return await self.run(steps)

    return GuardedProbe


@functools.cache
def declare(name):
    if "bare" in name:
        return app.stateful(name=name)(type(name, (define_bare_probe(),), {}))
    if name.startswith("stored") and "NOT_STORED" not in os.environ:
        base = define_stored_probe(StateWithOther if "twice" in name else State)
        is_recorded = "unrecorded" not in name or "RECORDED" in os.environ
        options = {"record": is_recorded, "keep": "30d", "idle": "2h", "age": "3d"}
    else:
        base, options = Probe, {"max_keys": 3} | ({"fenced": True} if name.startswith("fenced") else {})
    if "live" in name:
        options |= {"max_keys": 3, "version": int(os.environ.get("CLASS_VERSION", "0"))}
        options |= {"evict": False, "max_keys": 1} if "noevict" in name else {}
        options |= {"on_stop": "keep_until_idle", "idle": "3s"} if "keeps" in name else {}
        base = add_live_methods(base, options["version"])
    if "guarded" in name:
        base = add_ring(base)
    if "folder" in name:
        base = add_folder(base)
    if "ports" in name:
        options |= {"idle": "2s"} if "idle" in name else {}
        base = add_ports(base, {"address": "public"} if "public" in name else {})
    if "sized" in name:
        options |= {"max_keys": 10} if base is Probe else {}
        base = add_resource(base, read_amount if base is Probe else 14)
    if base.save is not limpet.Stateful.save:
        options |= {"saves": "on_leave"}
    return app.stateful(name=name, **options)(type(name, (base,), {}))


def method_of(request):
    options = {name: request[name] for name in ("release", "metadata", "idempotency_key") if name in request}
    return getattr(declare(request["class"]).key(request["key"], **options), request["method"])


calls = {}
watchers = {}


def describe_chunk(chunk):
    if chunk.dropped:
        return {"dropped": True, "text": chunk.text}
    return None if chunk.restart else chunk.text if chunk.value is None else {"value": chunk.value}


def describe_call(call):
    return dataclasses.asdict(call) | {"user": call.user or "", "created": call.created.timestamp()}


async def answer(request):
    call, key = calls.get(request.get("run"), (None, None))
    match request["op"]:
        case "call":
            return await method_of(request)(request["argument"])
        case "many":
            return await asyncio.gather(*(method_of(one)(one["argument"]) for one in request["calls"]))
        case "reverse":
            return (await method_of(request)({"data": bytes.fromhex(request["argument"])}))["data"].hex()
        case "nan":
            return await method_of(request)({"ratio": float("nan")})
        case "state":
            state = await limpet.read_state(declare(request["class"]), request["key"])
            return state and dataclasses.asdict(state)
        case "list":
            page = {name: request[name] for name in ("start", "limit", "or_json") if name in request}
            found = await limpet.read_list(declare(request["class"]), request["key"], request["name"], **page)
            return {"items": [*map(describe_item, found.items)], "length": found.length, "generation": found.generation}
        case "calls":
            return [*map(describe_call, await limpet.list_calls(declare(request["class"]), request["key"]))]
        case "delete":
            return await limpet.delete_key(declare(request["class"]), request["key"])
        case "keys":
            page = {name: request[name] for name in ("prefix", "after", "limit") if name in request}
            return await limpet.list_keys(declare(request["class"]), **page)
        case "watch":
            options = {"after": request["after"], "calls": request["with_calls"]}
            updates = limpet.watch(declare(request["class"]), request["key"], **options)
            watchers[request["id"]] = await updates.__aenter__()
            return request["id"]
        case "next":
            return dataclasses.asdict(await anext(watchers[request["watcher"]]))
        case "unwatch":
            return await watchers.pop(request["watcher"]).__aexit__(None, None, None)
        case "ticket":
            names = "user", "methods", "watch", "ports", "ttl", "requests_per_second", "max_argument_bytes"
            options = {name: request[name] for name in names if name in request}
            return await limpet.create_ticket(declare(request["class"]), request["key"], **options)
        case "url":
            cls = declare(request["class"])
            return await limpet.create_url(cls, request["key"], request["port"], user=request["user"])
        case "start" | "attach":
            if request["op"] == "start":
                call = await limpet.start(method_of(request), request["argument"])
            else:
                latest = bool(request.get("latest_attempt"))
                call = await limpet.attach(method_of(request), request["run"], latest_attempt=latest)
            calls[call.run_id] = call, request["key"]
            return call.run_id
        case "result":
            return await call.result()
        case "instance":
            instance = await call.instance()
            return instance and dataclasses.asdict(instance)
        case "cancel":
            return await call.cancel()
        case "stream":
            chunks = []
            async for chunk in call:
                if not chunks:
                    file_of(key, "read").touch()
                chunks.append(describe_chunk(chunk))
            return chunks


class Fake:
    """Answers the operations in fake_bed.py."""

    cluster = None

    async def answer(self, request):
        cluster, key = self.cluster, "class" in request and (declare(request["class"]), request.get("key"))
        match request["op"]:
            case "begin":
                from limpet.testing import FakeCluster

                if cluster:  # after an error, it saves no keys
                    await cluster.__aexit__(RuntimeError, RuntimeError("the scenario has ended"), None)
                self.cluster = await FakeCluster(app).__aenter__()
            case "stop":
                self.cluster = None
                await cluster.__aexit__(None, None, None)
            case "kill":
                await cluster.kill_worker()
            case "kill_after_step":
                cluster.kill_worker_after_step(request["name"] or None, request["count"], stored=request["stored"])
            case "repeat":
                return await cluster.repeat(await limpet.start(method_of(request), request["argument"]))
            case "release":
                await cluster.release(*key)
            case "call_as":
                with cluster.as_user(request["user"]):
                    return await method_of(request)(request["argument"])
            case "advance":
                await cluster.advance(request["duration"])
            case "now":
                return cluster.now.timestamp()
            case "timers":
                return {name: describe_timer(timer) for name, timer in cluster.timers(*key).items()}
            case "set_state":
                await cluster.set_state(*key, request["argument"])
            case "remove":
                await cluster.delete(*key)
            case _:
                return await answer(request)


def describe_timer(timer):
    times = {"due": timer.due.timestamp(), "failures": timer.failures}
    return {"method": timer.method, "argument": timer.argument, "problem": timer.error and timer.error.reason, **times}


async def serve_request(answer, request):
    try:
        outcome = {"value": await answer(request)}
    except limpet.CallError as error:
        code = getattr(error, "code", None)
        outcome = {"error": {"kind": "call", "reason": error.reason, "status": error.status, "code": code}}
    except Exception as error:
        outcome = {"error": {"kind": "other", "reason": str(error), "type": type(error).__name__}}
    print(json.dumps({"id": request["id"], **outcome}), flush=True)


async def serve_requests(answer):
    while line := await asyncio.to_thread(sys.stdin.readline):
        spawn(serve_request(answer, json.loads(line)))


def serve_classes(names, drain_seconds):
    options = {"slots": 2 if "live" in names else None, "drain_timeout": f"{drain_seconds}s"}
    if "GPU" in os.environ:
        options |= {"slots": 1, "resources": {"gpu": float(os.environ["GPU"])}}
    app.worker("probe", classes=[declare(name) for name in names.split(",")], **options).start()


if __name__ == "__main__":
    if sys.argv[1] == "worker":
        serve_classes(*sys.argv[2:])
    else:
        asyncio.run(serve_requests(Fake().answer if sys.argv[1] == "fake" else answer))
