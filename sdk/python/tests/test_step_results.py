"""The result of a function that has returned is never thrown away."""

import asyncio
import contextlib
import gc
import http.client
import io
import threading
import types
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Annotated, Any

import limpet
import pydantic
import pytest
from limpet._task import StepStatus
from limpet.testing import FakeCluster, _fake_cluster, _fake_steps
from virtual_time import in_virtual_time, now


@contextlib.asynccontextmanager
async def shop_with(body: Callable[[Any], Awaitable[Any]], **options: Any) -> AsyncIterator[tuple[FakeCluster, Any]]:
    app = limpet.App()

    @app.stateful()
    class Shop(limpet.Stored[dict[str, Any]]):
        async def plan(self) -> None:
            self.timer("order").order()

        @limpet.method(**options)
        async def order(self) -> Any:
            return await body(self)

    async with FakeCluster(app) as cluster:
        yield cluster, Shop


class Mailer:
    def __init__(self) -> None:
        self.sent = 0

    async def send(self, seconds: float) -> int:
        await asyncio.sleep(seconds)
        self.sent += 1
        return self.sent

    async def send_in_spite_of_cancellation(self, seconds: float) -> int:
        sending = asyncio.create_task(self.send(seconds))
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.shield(sending)
        return await sending


async def fail_after(seconds: float) -> None:
    await asyncio.sleep(seconds)
    raise ValueError("the CRM is down")


@pytest.mark.parametrize(("seconds", "duration"), [(9, 9 + 3), (3600, 4 * 11)])
@in_virtual_time
async def test_failed_method_waits_for_its_ordinary_steps(seconds: int, duration: int) -> None:
    mailer = Mailer()

    async def order(_: Any) -> None:
        await asyncio.gather(limpet.step("mail", mailer.send, seconds), limpet.step("crm", fail_after, 1))

    async with shop_with(order, retries=3) as (_, shop):
        with pytest.raises(limpet.CallError, match="CRM"):
            await shop.key("k").order()
    assert (mailer.sent, now()) == (seconds < 10, duration)


@pytest.mark.parametrize("case", ["swallowed", "background task", "after an error", "during the write"])
@pytest.mark.parametrize("is_timer", [False, True])
@in_virtual_time
async def test_result_after_a_timeout_is_stored(case: str, is_timer: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    mailer, results, put_step = Mailer(), [], _fake_cluster._Attempt.put_step

    async def put_slowly(*arguments: Any) -> Any:
        await asyncio.sleep(3)
        return await put_step(*arguments)

    async def order(_: Any) -> None:
        if case == "swallowed":
            results.append(await limpet.step("mail", mailer.send_in_spite_of_cancellation, 7))
        elif case == "during the write":
            results.append(await limpet.step("mail", mailer.send, 4))
        else:
            mailing = asyncio.create_task(limpet.step("mail", mailer.send, 7))
            if case == "after an error" and not now():
                await fail_after(1)
            results.append(await asyncio.shield(mailing))

    if case == "during the write":
        monkeypatch.setattr(_fake_cluster._Attempt, "put_step", put_slowly)
    async with shop_with(order, timeout="5s", retries=0 if is_timer else 1) as (cluster, shop):
        await (shop.key("k").plan() if is_timer else shop.key("k").order())
        await cluster.advance("1m")
    assert (mailer.sent, results) == (1, [1])


@in_virtual_time
async def test_killed_worker_neither_waits_nor_stores(caplog: pytest.LogCaptureFixture) -> None:
    mailer = Mailer()

    async def order(_: Any) -> int:
        try:
            return await asyncio.shield(limpet.step("mail", mailer.send, 5))
        finally:
            await limpet.step("clean up", asyncio.sleep, 0)

    async with shop_with(order) as (cluster, shop):
        call = await limpet.start(shop.key("k").order)
        await asyncio.sleep(1)
        await cluster.kill_worker()
        assert (now(), await call.result(), caplog.messages) == (1, 2, [])


@pytest.mark.parametrize("at_most_once", [False, True])
@pytest.mark.parametrize("limit", ["of the step", "of the call"])
async def test_blocking_function_keeps_its_result_after_a_cancellation(limit: str, at_most_once: bool) -> None:
    loop, is_cancelled, receipts = asyncio.get_running_loop(), threading.Event(), []

    def pay(cancel: Callable[[], object]) -> str:
        receipts.append("receipt")
        loop.call_soon_threadsafe(cancel)
        assert is_cancelled.wait(60)
        return "receipt"

    async def order(self: Any) -> None:
        def cancel() -> None:
            if limit == "of the call":
                self._limpet_task.is_cancelled = True
            paying.cancel()
            loop.call_soon(is_cancelled.set)

        paying = asyncio.create_task(limpet.step("pay", pay, cancel, at_most_once=at_most_once))
        await asyncio.wait([paying])
        assert paying.cancelled()
        if limit == "of the step" and not at_most_once:
            assert await limpet.step("pay", pay, cancel, retry=True) == "receipt"

    async with shop_with(order) as (cluster, shop):
        with pytest.raises(limpet.CallError) if limit == "of the call" else contextlib.nullcontext():
            await shop.key("k").order()
        [(_, run, _)] = cluster._runs.values()
    assert ([record.value for record in run.steps.records.values()], receipts) == (['"receipt"'], ["receipt"])


@pytest.mark.parametrize("end", ["timeout", "cancellation"])
@in_virtual_time
async def test_step_in_finally_is_named_once(end: str, caplog: pytest.LogCaptureFixture) -> None:
    gc.collect()  # asyncio logs the errors of abandoned tasks of earlier tests when it frees them
    caplog.clear()

    async def order(_: Any) -> None:
        try:
            await asyncio.sleep(3600)
        finally:
            for name in ["release", *map(str, range(100))] * 2:
                with contextlib.suppress(asyncio.CancelledError):
                    await limpet.step(name, pytest.fail)

    async with shop_with(order) as (_, shop):
        call = await limpet.start(shop.key("k").order)
        await asyncio.sleep(1)
        if end == "cancellation":
            await call.cancel()
        await asyncio.sleep(100)
        await call.instance()
    assert "the step 'release' didn't run" in caplog.messages[0]
    assert len(caplog.messages) == len(set(caplog.messages)) == 20


@pytest.mark.parametrize(
    ("case", "code"),
    [
        ("type", "limpet.bad_state"),
        ("state", "limpet.bad_state"),
        ("size", "limpet.state_limit"),
        ("call", "limpet.state_limit"),
    ],
)
async def test_timer_whose_result_cannot_be_stored_posts_once(
    case: str, code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    posts, errors = [], []

    async def order(self: Any) -> None:
        async def post() -> Any:
            posts.append(1)
            if case == "state":
                self.state["posted"] = True
            return {"type": object(), "size": "x" * (3 << 20), "call": "x" * 2000}.get(case)

        try:
            await limpet.step("post it", post)
        except limpet.StateError as error:
            errors.append(error)
            raise

    monkeypatch.setattr(_fake_steps, "_MAX_CALL_BYTES", 1000)
    async with shop_with(order) as (cluster, shop):
        await shop.key("k").plan()
        await cluster.advance("7s")
    assert (posts, [error.code for error in errors]) == ([1], [code] * 3)
    assert len({str(error).partition("; the function has run")[0] for error in errors}) == 1
    command = (
        "`limpet step forget 'post it' --key shop/k --timer NAME` (`limpet key get shop/k` shows the timer's name)"
    )
    assert [str(error).count(command) for error in errors] == [1] * 3


async def test_next_use_after_an_unstorable_result_runs_with_the_same_id() -> None:
    values, ids, seen = [1, object()], [], []

    async def draw() -> Any:
        ids.append(limpet.step_id())
        return values.pop()

    async def order(_: Any) -> None:
        with pytest.raises(limpet.StateError):
            await limpet.step("draw", draw)
        seen.append(await limpet.step("draw", draw, retry=True))
        await limpet.step("end", asyncio.sleep, 0)

    async with shop_with(order) as (cluster, shop):
        cluster.kill_worker_after_step("end")
        await shop.key("k").order()
    assert (seen, ids) == ([1, 1], [ids[0]] * 2)


async def test_unstorable_result_with_at_most_once_leaves_only_the_start() -> None:
    async with shop_with(lambda _: limpet.step("a", lambda: object(), at_most_once=True)) as (cluster, shop):
        with pytest.raises(limpet.CallError):
            await shop.key("k").order()
        [(_, run, _)] = cluster._runs.values()
    assert [record.status for record in run.steps.load()] == [StepStatus.STARTED]


async def test_value_that_no_longer_fits_names_the_command() -> None:
    types = [int, str]

    async def order(_: Any) -> None:
        await limpet.step("pay", str)
        await limpet.step("pay", str, returns=types.pop())

    async with shop_with(order) as (cluster, shop):
        cluster.kill_worker_after_step("pay", 2)
        with pytest.raises(limpet.CallError) as caught:
            await shop.key("k").order()
    assert f"`limpet step forget pay --run {caught.value.run_id} --count 2`" in caught.value.reason
    assert "rename" not in caught.value.reason


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("returns", [Any, dict[str, Any], Annotated[Any, pydantic.AfterValidator(lambda value: value)]])
async def test_response_is_neither_read_nor_quoted(returns: Any, is_nested: bool) -> None:
    socket: Any = types.SimpleNamespace(makefile=lambda _: io.BytesIO(b"HTTP/1.1 200 OK\r\n\r\nsecret"))
    response = http.client.HTTPResponse(socket)
    response.begin()
    value = {"answers": [response]} if is_nested else response
    async with shop_with(lambda _: limpet.step("post", lambda: value, returns=returns)) as (cluster, shop):
        with pytest.raises(limpet.CallError, match=r"has the type HTTPResponse.*Return plain data") as caught:
            await shop.key("k").order()
        [(_, run, _)] = cluster._runs.values()
    assert "secret" not in f"{caught.value.reason} {run.steps.load()}" and "returns=" not in caught.value.reason
    if returns in (Any, dict[str, Any]):  # a type with its own code must get the chance to store the value
        assert response.read() == b"secret"


async def test_iterable_field_of_a_model_is_stored() -> None:
    class Page(pydantic.BaseModel):
        items: Iterable[int]

    async def order(_: Any) -> list[int]:
        return list((await limpet.step("page", lambda: Page(items=[1, 2]), returns=Page)).items)

    async with shop_with(order) as (_, shop):
        assert await shop.key("k").order() == [1, 2]


@pytest.mark.parametrize("end", ["timeout", "cancellation", "wait_for"])
@in_virtual_time
async def test_function_that_its_attempt_cancels_is_named(end: str, caplog: pytest.LogCaptureFixture) -> None:
    async def order(_: Any) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(limpet.step("mail", Mailer().send, 3600), 2 if end == "wait_for" else None)

    async with shop_with(order, timeout="5s") as (_, shop):
        call = await limpet.start(shop.key("k").order)
        await asyncio.sleep(1)
        if end == "cancellation":
            await call.cancel()
        await asyncio.sleep(100)
    warnings = ["the step 'mail' was cancelled" in line and "step_id" in line for line in caplog.messages]
    assert warnings == ([] if end == "wait_for" else [True])
