"""The types, functions and errors of `limpet.step`. The contract has the rules that all libraries share."""

import asyncio
import contextlib
import enum
import functools
import itertools
import json
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, Literal
from zoneinfo import ZoneInfo

import limpet
import pytest
from limpet._base._stack import stack_of
from limpet._call import declaration_of
from limpet._instances import _failure, _steps
from limpet._instances._step_error import encode_error, rebuild_error
from limpet._task import StepRecord, StepStatus
from limpet.testing import FakeCluster, _fake_cluster
from pydantic import BaseModel, Discriminator, SecretStr, TypeAdapter, ValidationError
from scripted import keys_of
from virtual_time import in_virtual_time

NOW = datetime(2030, 1, 2, 3, 4, 5, 6, UTC)


@dataclass
class Text:
    content: str
    kind: Literal["text"] = "text"


@dataclass
class ToolCall:
    arguments: str | dict[str, Any] | None
    kind: Literal["tool"] = "tool"


@dataclass
class Response:
    parts: list[Annotated[Text | ToolCall, Discriminator("kind")]]
    timestamp: datetime
    details: dict[str, Any] | None = None


class Color(enum.Enum):
    RED = "red"


class Receipt(BaseModel):
    cents: int


class DetailedReceipt(Receipt):
    note: str = ""


@dataclass
class Memory:
    lines: list[str] = field(default_factory=list)


async def in_two_attempts(take: Callable[[], Awaitable[Any]], again: Callable[[], Awaitable[Any]] | None = None) -> Any:
    """Returns the results of a method's first attempt, and of the attempt after a kill."""
    results: list[Any] = []

    async def method(_: Any) -> None:
        results.append(await (again if again and results else take)())
        await limpet.step("end", asyncio.sleep, 0)

    async with keys_of(Memory) as keys:
        keys.cluster.kill_worker_after_step("end")
        await keys.run(method)
    return results


async def failure_of(method: Callable[[Any], Any]) -> limpet.CallError:
    async with keys_of(Memory) as keys:
        with pytest.raises(limpet.CallError) as caught:
            await keys.run(method)
    return caught.value


# Values


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (None, None, None),
        (float, 1, 1.0),
        (str, "é\0😀", "é\0😀"),
        (int, 2**80, 2**80),
        (bytes, b"\xff\0", b"\xff\0"),
        (tuple[Color, set[int]], (Color.RED, {1}), (Color.RED, {1})),
        (Receipt | None, Receipt(cents=1), Receipt(cents=1)),
        (Any, {"a": [1, 1.5, None, True]}, {"a": [1, 1.5, None, True]}),
        (Response, *[Response([Text("a"), ToolCall({"n": [1]}), ToolCall("{}")], NOW, {"id": 1})] * 2),
    ],
)
async def test_attempts_get_equal_values_of_one_type(annotation: Any, value: Any, expected: Any) -> None:
    values = [value]
    results = await in_two_attempts(lambda: limpet.step("a", values.pop, returns=annotation))
    assert [(type(result), result) for result in results] == [(type(expected), expected)] * 2


@pytest.mark.parametrize(
    ("annotation", "value", "words"),
    [
        (Any, Receipt(cents=1), "returns="),
        (Any, {"at": NOW}, "value.at"),
        (Any, (1, 2), "returns="),
        (Any, object(), "returns="),
        (Any, {1: 2}, "returns="),
        (str, "\ud800", "value"),
        (int, "5", "value is a str"),
        (None, 5, "value"),
        (float, float("inf"), "value"),
        (Receipt, DetailedReceipt(cents=1), "DetailedReceipt"),
        (SecretStr, SecretStr("secret"), "get_secret_value"),
        (datetime, NOW.astimezone(ZoneInfo("Europe/Berlin")), "time zone"),
    ],
)
async def test_value_that_would_change_is_refused(annotation: Any, value: Any, words: str) -> None:
    error = await failure_of(lambda _: limpet.step("a", lambda: value, returns=annotation))
    assert error.code == "limpet.bad_state" and words in error.reason and "state." not in error.reason


async def test_stored_value_that_no_longer_fits_is_an_error() -> None:
    with pytest.raises(limpet.CallError, match=r"step 'a' doesn't fit its type: value\.cents is missing") as caught:
        await in_two_attempts(lambda: limpet.step("a", dict), lambda: limpet.step("a", pay, 1))
    assert caught.value.code == "limpet.bad_state"


# Functions


async def pay(cents: "Undefined") -> "Receipt":  # noqa: F821
    return Receipt(cents=cents)


def pay_later(cents: int) -> Awaitable[Receipt]:
    return pay(cents)


@functools.wraps(pay)
def wrapped_pay(cents: int) -> Any:
    return pay(cents)


@functools.cache
def cached_pay(cents: int) -> "Receipt":
    return Receipt(cents=cents)


class Bank:
    def pay(self, cents: int) -> Receipt:
        return Receipt(cents=cents)

    async def __call__(self, cents: int) -> "Receipt":
        return Receipt(cents=cents)


@pytest.mark.parametrize(
    "function", [pay, pay_later, wrapped_pay, cached_pay, Bank().pay, Bank(), functools.partial(Bank.pay, Bank())]
)
async def test_type_comes_from_the_annotation(function: Any) -> None:
    assert await in_two_attempts(lambda: limpet.step("a", function, 5)) == [Receipt(cents=5)] * 2


async def test_class_and_method_of_another_key_have_types() -> None:
    app = limpet.App()

    @app.stateful()
    class Account(limpet.Stateful):
        async def pay(self, cents: int) -> Receipt:
            return Receipt(cents=cents)

        async def order(self) -> int:
            text, receipt = await limpet.step("a", Text, "x"), await limpet.step("b", Account.key("b").pay, 5)
            return len(text.content) + receipt.cents

    async with FakeCluster(app):
        assert await Account.key("a").order() == 6


async def test_lambda_can_return_an_awaitable() -> None:
    results = await in_two_attempts(lambda: limpet.step("a", lambda: pay(5), returns=Receipt))
    assert results == [Receipt(cents=5)] * 2
    assert "returns=" in (await failure_of(lambda _: limpet.step("a", lambda: pay(5)))).reason


@pytest.mark.parametrize("value", [Receipt(cents=1), Text("a"), {"at": NOW}, (1, 2), object()])
async def test_value_without_a_type_names_the_problem_before_the_advice(value: Any) -> None:
    reason = (await failure_of(lambda _: limpet.step("a", lambda: value))).reason
    assert reason.startswith("the value of the step 'a' can't be stored exactly: value") and "field" not in reason
    assert reason.index("Return plain data") < reason.index("annotate the function's result, or pass returns=")


async def test_unsupported_type_gets_only_the_first_sentence_of_pydantic() -> None:
    class Intent:
        pass

    reason = (await failure_of(lambda _: limpet.step("a", Intent, returns=Intent))).reason
    assert "Unable to generate" in reason and "arbitrary_types_allowed" not in reason and "\n" not in reason


async def test_unusable_function_is_refused_before_it_runs() -> None:
    def undefined() -> "Undefined":  # noqa: F821
        pytest.fail("the function has run")

    def unsupported() -> Bank:
        pytest.fail("the function has run")

    for function in undefined, unsupported:
        assert "returns=" in (await failure_of(lambda _, function=function: limpet.step("a", function))).reason
    assert "without calling it" in (await failure_of(lambda _: limpet.step("a", pay(5)))).reason
    with pytest.raises(RuntimeError, match="outside of a method"):
        await limpet.step("a", undefined)


async def test_plain_function_runs_in_a_thread_with_its_step_id() -> None:
    barrier = threading.Barrier(2, timeout=60)

    def meet() -> str:
        barrier.wait()
        return limpet.step_id()

    first, second = await in_two_attempts(lambda: asyncio.gather(limpet.step("a", meet), limpet.step("b", meet)))
    assert first == second and len(set(first)) == 2


async def test_step_after_its_own_timeout() -> None:
    async def method(_: Any) -> Any:
        async def hang() -> None:
            limit.reschedule(0)
            await asyncio.Event().wait()

        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as limit:
                await limpet.step("a", hang)
        return await limpet.step("a", str, "again", retry=True)

    async with keys_of(Memory) as keys:
        assert await keys.run(method) == "again"


# Timeouts outside of the function


class SlowStore:
    """Lets a timeout expire while the first outcome is being stored. Later requests need several turns of the loop."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, has_arrived: bool) -> None:
        self._limit: asyncio.Timeout | None = None
        self.has_stored = asyncio.Event()
        put_step = _fake_cluster._Attempt.put_step

        async def put_slowly(attempt: Any, record: StepRecord) -> StepRecord | None:
            if record.status == StepStatus.STARTED:
                return await put_step(attempt, record)
            if limit := self._limit:
                self._limit = None
                if has_arrived:
                    await put_step(attempt, record)
                limit.reschedule(0)
                await asyncio.Event().wait()
            for _ in range(20):
                await asyncio.sleep(0)
            earlier = await put_step(attempt, record)
            self.has_stored.set()
            return earlier

        monkeypatch.setattr(_fake_cluster._Attempt, "put_step", put_slowly)

    async def time_out(self, work: Awaitable[Any]) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as self._limit:
                await work


def streamed_text(keys: Any) -> list[str]:
    """Returns the text of each attempt of the only call."""
    [(_, run, _)] = keys.cluster._runs.values()
    return "".join("|" if chunk.restart else chunk.text for chunk in run.chunks).split("|")


@pytest.mark.parametrize("has_arrived", [False, True])
async def test_retry_after_a_timeout_gets_the_outcome_that_was_being_stored(
    monkeypatch: pytest.MonkeyPatch, has_arrived: bool
) -> None:
    store, numbers, results = SlowStore(monkeypatch, has_arrived=has_arrived), iter("123"), []

    async def method(self: Any) -> None:
        async def draw() -> str:
            await self.stream(number := next(numbers))
            return number

        take = functools.partial(limpet.step, "a", draw, retry=True)
        if not results:
            await store.time_out(take())
        results.append([await take(), await take()])
        await limpet.step("end", asyncio.sleep, 0)

    async with keys_of(Memory) as keys:
        keys.cluster.kill_worker_after_step("end")
        await keys.run(method)
        assert (results, streamed_text(keys)) == ([["1", "2"]] * 2, ["12"] * 2)


async def test_error_that_was_being_stored_at_a_timeout_is_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    store = SlowStore(monkeypatch, has_arrived=False)

    async def fail() -> None:
        raise KeyError("a")

    async with keys_of(Memory) as keys:
        await keys.run(lambda _: store.time_out(limpet.step("a", fail, at_most_once=True)))
        [(_, run, _)] = keys.cluster._runs.values()
    assert [record.status for record in run.steps.load()] == [StepStatus.FAILED]


@pytest.mark.parametrize("end", ["return", "raise", "wait"])
async def test_outcome_is_stored_after_a_timeout_without_a_retry(monkeypatch: pytest.MonkeyPatch, end: str) -> None:
    store = SlowStore(monkeypatch, has_arrived=False)

    async def method(_: Any) -> None:
        await store.time_out(limpet.step("pay", str, "paid", at_most_once=True))
        if end == "raise":
            raise ValueError("too slow")
        if end == "wait":
            await asyncio.wait_for(store.has_stored.wait(), 10)

    async with keys_of(Memory) as keys:
        with pytest.raises(limpet.CallError, match="too slow") if end == "raise" else contextlib.nullcontext():
            await keys.run(method)
        [(_, run, _)] = keys.cluster._runs.values()
        assert run.steps.records["pay", 1].value == '"paid"'


async def test_retry_after_a_timeout_streams_only_the_remaining_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    limits: list[asyncio.Timeout] = []
    attempts, stream = itertools.count(), _fake_cluster._Attempt.stream

    async def stream_slowly(attempt: Any, text: str, is_json: bool) -> None:
        await stream(attempt, text, is_json)
        if limits and text == "b":
            limits.pop().reschedule(0)
            await asyncio.Event().wait()

    async def method(self: Any) -> None:
        async def talk() -> None:
            for text in "abc":
                await self.stream(text)

        if next(attempts):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as limit:
                    limits.append(limit)
                    await limpet.step("a", talk)
        await limpet.step("a", talk, retry=True)

    monkeypatch.setattr(_fake_cluster._Attempt, "stream", stream_slowly)
    async with keys_of(Memory) as keys:
        keys.cluster.kill_worker_after_step("a")
        await keys.run(method)
        assert streamed_text(keys) == ["abc"] * 2


# Steps that are running when their method ends


async def send_mail() -> None:
    raise ValueError("no mail")


async def test_failed_method_lets_its_payment_run_but_starts_no_new_step() -> None:
    effects = []

    async def order() -> None:
        for name in "pay", "ship":
            await limpet.step(name, effects.append, name, at_most_once=True)

    async with keys_of(Memory) as keys:
        with pytest.raises(limpet.CallError, match="no mail"):
            await keys.run(lambda _: asyncio.gather(limpet.step("mail", send_mail), order()))
        [(_, run, _)] = keys.cluster._runs.values()
    assert effects == ["pay"]
    assert {name: record.status for (name, _), record in run.steps.records.items()} == {"pay": StepStatus.DONE}


async def test_payment_that_is_still_loading_does_not_begin_after_its_method_has_failed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    effects: list[str] = []

    async def load_slowly(*_: Any, only_check: bool) -> list[StepRecord]:
        await asyncio.sleep(0.01)
        return []

    monkeypatch.setattr(_fake_cluster._Attempt, "load_steps", load_slowly)
    error = await failure_of(
        lambda _: asyncio.gather(limpet.step("pay", effects.append, "pay", at_most_once=True), send_mail())
    )
    assert "no mail" in error.reason and effects == []


async def test_step_that_is_checking_its_attempt_does_not_begin_after_its_method_has_failed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    effects: list[str] = []
    is_paying, is_checking, has_failed = asyncio.Event(), asyncio.Event(), asyncio.Event()
    tasks: list[asyncio.Task[Any]] = []

    async def check_slowly(*_: Any, only_check: bool) -> list[StepRecord]:
        if only_check:
            is_checking.set()
            await has_failed.wait()
        return []

    async def pay() -> None:
        is_paying.set()
        await has_failed.wait()
        await asyncio.gather(tasks[1], return_exceptions=True)
        effects.append("pay")

    async def method(_: Any) -> None:
        tasks.append(asyncio.create_task(limpet.step("pay", pay, at_most_once=True)))
        await is_paying.wait()
        tasks.append(asyncio.create_task(limpet.step("ship", effects.append, "ship")))
        await is_checking.wait()
        has_failed.set()
        await send_mail()

    monkeypatch.setattr(_fake_cluster._Attempt, "load_steps", check_slowly)
    monkeypatch.setattr(_steps, "_CONFIRMED_SECONDS", -1)
    assert "no mail" in (await failure_of(method)).reason and effects == ["pay"]


@pytest.mark.parametrize("case", ["a TaskGroup fails", "cancelled", "cancelled and awaited after a TaskGroup"])
async def test_failed_method_waits_until_its_payment_is_stored(monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    SlowStore(monkeypatch, has_arrived=False)
    has_paid = asyncio.Event()

    async def pay() -> str:
        has_paid.set()
        return "paid"

    async def fail_in_group() -> None:
        async with asyncio.TaskGroup() as group:  # in Python 3.11, the method's `cancelling` stays above 0
            group.create_task(send_mail())

    async def method(_: Any) -> None:
        payment = asyncio.create_task(limpet.step("pay", pay, at_most_once=True))
        await has_paid.wait()
        if case == "a TaskGroup fails":
            await fail_in_group()
        elif case == "cancelled":
            payment.cancel()
            await send_mail()
        else:
            with pytest.raises(ExceptionGroup):
                await fail_in_group()
            payment.cancel()
            await payment

    async with keys_of(Memory) as keys:
        with pytest.raises(limpet.CallError):
            await keys.run(method)
        [(_, run, _)] = keys.cluster._runs.values()
        assert run.steps.records["pay", 1].value == '"paid"'


@pytest.mark.parametrize("at_most_once", [False, True])
async def test_failed_method_gives_up_a_step(monkeypatch: pytest.MonkeyPatch, at_most_once: bool) -> None:
    monkeypatch.setattr(_steps, "_GRACE_SECONDS", 0.01)
    gate = asyncio.Event()
    error = await failure_of(
        lambda _: asyncio.gather(limpet.step("mail", send_mail), limpet.step("a", gate.wait, at_most_once=at_most_once))
    )
    gate.set()
    assert "no mail" in error.reason


@pytest.mark.parametrize("is_cancelled", [False, True])
@in_virtual_time
async def test_return_during_a_step_is_logged(caplog: pytest.LogCaptureFixture, is_cancelled: bool) -> None:
    async def method(_: Any) -> list[asyncio.Task[Any]]:
        tasks = [asyncio.create_task(limpet.step("forgotten", asyncio.Event().wait))]
        await limpet.step("awaited", asyncio.sleep, 0)
        if is_cancelled:
            tasks[0].cancel()
        return tasks

    async with keys_of(Memory) as keys:
        (await keys.run(method))[0].cancel()
    assert ["'forgotten'" in line and "await the step" in line for line in caplog.messages] == [True] * (
        not is_cancelled
    )


# The fake's planned kill


async def test_kill_whose_step_never_occurs_is_an_error() -> None:
    with pytest.raises(RuntimeError, match="no step 'pya'"):
        async with keys_of(Memory) as keys:
            await keys.cluster.kill_worker_after_step("pya")
            await keys.run(lambda _: limpet.step("pay", str))
    with pytest.raises(ValueError, match="no mail"):
        async with keys_of(Memory) as keys:
            keys.cluster.kill_worker_after_step("pya")
            await send_mail()


# Tasks and calls


async def test_task_that_has_outlived_its_step_is_told_so() -> None:
    async def method(_: Any) -> None:
        tasks, has_returned = [], asyncio.Event()

        async def take_later() -> None:
            await has_returned.wait()
            await limpet.step("b", str)

        async def start() -> None:
            tasks.append(asyncio.create_task(take_later()))

        await limpet.step("a", start)
        has_returned.set()
        await tasks[0]

    assert "the step 'b' is in a task that has outlived the step 'a'" in (await failure_of(method)).reason


@pytest.mark.parametrize("depth", [0, 1])
async def test_failed_child_with_a_begun_payment_does_not_start_anew(depth: int) -> None:
    app, payments = limpet.App(), []

    @app.stateful()
    class Shop(limpet.Stateful):
        @limpet.method(retries=1)
        async def order(self) -> None:
            await Shop.key("child").pay(depth)

        async def pay(self, depth: int) -> None:
            if depth:
                await Shop.key("grandchild").pay(0)
            await limpet.step("pay", payments.append, 1, at_most_once=True)
            raise ValueError("no receipt")

    async with FakeCluster(app):
        with pytest.raises(limpet.CallError, match="no receipt"):
            await Shop.key("parent").order()
    assert payments == [1]


# State and streams


async def test_change_through_an_argument_is_an_error() -> None:
    error = await failure_of(lambda self: limpet.step("a", list.append, self.state.lines, "x"))
    assert error.code == "limpet.bad_state" and "state.lines" in error.reason


async def test_change_through_an_argument_is_an_error_under_a_timeout() -> None:
    async def method(self: Any) -> None:
        await limpet.step("first", str)
        async with asyncio.timeout(60):
            await limpet.step("a", list.append, self.state.lines, "x")

    assert "the step 'a' has changed state.lines" in (await failure_of(method)).reason


@pytest.mark.parametrize("form", ["gather", "gather-with-reference", "task"])
async def test_branch_without_a_step_can_change_the_state_during_a_step(form: str) -> None:
    is_paying, has_changed = asyncio.Event(), asyncio.Event()

    async def pay() -> None:
        is_paying.set()
        await has_changed.wait()

    async def method(self: Any) -> None:
        async def change(lines: list[str] | None = None) -> None:
            (self.state.lines if lines is None else lines).append(str(await is_paying.wait()))
            has_changed.set()

        paying = limpet.step("pay", pay, at_most_once=True)
        if form == "gather":
            await asyncio.gather(change(), paying)
        elif form == "gather-with-reference":
            await asyncio.gather(change(self.state.lines), paying)
        else:
            changing = asyncio.create_task(change())
            await paying
            await changing

    async with keys_of(Memory) as keys:
        await keys.run(method)
        assert keys.stored() == {"lines": ["True"]}


async def test_parallel_branches_can_change_the_state_through_references() -> None:
    async def method(self: Any) -> None:
        lines = self.state.lines

        async def wait_for_turn(number: int) -> str:
            while len(lines) < number:
                await asyncio.sleep(0)
            return str(number)

        async def branch(number: int) -> None:
            lines.append(await limpet.step(f"wait:{number}", wait_for_turn, number))

        await asyncio.gather(*map(branch, [2, 0, 1]))

    async with keys_of(Memory) as keys:
        await keys.run(method)
        assert keys.stored() == {"lines": ["0", "1", "2"]}


async def test_method_that_swallows_a_kill_runs_no_further_step() -> None:
    attempts, payments = [], []

    async def method(_: Any) -> None:
        attempts.append(attempt := len(attempts))
        for name in "ab":
            try:
                await limpet.step(name, payments.append, (attempt, name))
            except asyncio.CancelledError:
                continue

    async with keys_of(Memory) as keys:
        keys.cluster.kill_worker_after_step()
        await keys.run(method)
    assert payments == [(0, "a"), (1, "b")]


async def test_method_that_swallows_the_cancellation_of_a_step_has_no_result() -> None:
    app, attempts = limpet.App(), []

    @app.stateful(fenced=True, saves="on_leave")
    class Shop(limpet.Stateful):
        async def order(self) -> str:
            attempts.append(asyncio.current_task())
            try:
                return await limpet.step("pay", str, "paid")
            except asyncio.CancelledError:
                return "unpaid"

        async def save(self) -> None:
            pass

    async with FakeCluster(app) as cluster:
        killed = cluster._instances_of(declaration_of(Shop).cls)
        cluster.kill_worker_after_step()
        assert await Shop.key("a").order() == "paid"
    assert attempts[0].cancelled() and killed._entries["a"].latest_call is None


# Errors


class BankError(Exception):
    def __init__(self, *, status: int, response: object = None) -> None:
        super().__init__(f"status {status}")
        self.status, self.response = status, response


class WordyError(BankError):
    def __str__(self) -> str:
        return f"the bank says {self.response}"


class SoldOut(limpet.AppError):
    def __init__(self) -> None:
        super().__init__("sold_out", "nothing is left")


def local_error() -> Exception:
    class Declined(BankError, limpet.NonRetryableError):
        pass

    return Declined(status=402)


def validation_error() -> Exception:
    with pytest.raises(ValidationError) as caught:
        TypeAdapter(int).validate_python("x")
    return caught.value


@pytest.mark.parametrize(
    ("error", "cls", "attributes"),
    [
        (BankError(status=402, response=object()), BankError, ["status", "args"]),
        (WordyError(status=402, response=NOW), WordyError, ["status"]),
        (local_error(), BankError, ["status"]),
        (SoldOut(), SoldOut, ["code", "message"]),
        (KeyError("a"), KeyError, ["args"]),
        (KeyError(NOW), KeyError, []),
        (TimeoutError(), TimeoutError, ["args"]),
        (FileNotFoundError(2, "No such file", "a.txt"), FileNotFoundError, ["errno", "filename"]),
        (subprocess.CalledProcessError(1, ["a"]), subprocess.CalledProcessError, ["returncode", "cmd"]),
        (limpet.RetryAfterError("later", after=timedelta(seconds=7)), limpet.RetryAfterError, ["after"]),
        (limpet.CallError("run", "FAILED", "no", "sold_out"), limpet.CallError, ["code", "reason"]),
        (limpet.StateError("full", "limpet.state_limit"), limpet.StateError, ["code"]),
        (validation_error(), ValueError, []),
    ],
)
async def test_stored_error_keeps_its_class(error: Exception, cls: type[Exception], attributes: list[str]) -> None:
    async def fail() -> None:
        raise error

    async def take() -> Exception:
        with pytest.raises(cls) as caught:
            await limpet.step("a", fail, at_most_once=True)
        return caught.value

    first, second = await in_two_attempts(take)
    for copy in first, second:
        assert copy is not error and _failure.describe(copy) == _failure.describe(error)
        assert [getattr(copy, name) for name in attributes] == [getattr(error, name) for name in attributes]
        assert isinstance(copy, limpet.StepError) == (not isinstance(copy, type(error)))
        assert (copy.__cause__, copy.__context__) == (None, None)
        assert "the copy of the error of the step 'a'" in stack_of(copy)


@pytest.mark.parametrize("path", [["this", "Error"], ["builtins", "print"], ["builtins", "SystemExit"], ["a"], 5])
def test_stored_error_can_only_name_a_loaded_exception(path: Any, capsys: pytest.CaptureFixture[str]) -> None:
    error = rebuild_error(json.dumps({"message": "no", "python": {"classes": [path], "arguments": ["x"]}}), "")
    assert (isinstance(error, limpet.StepError), str(error), capsys.readouterr().out) == (True, "no", "")
    assert "this" not in sys.modules


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("", ("limpet.crash", "StepError: reason", False)),
        ("[1]", ("limpet.crash", "StepError: reason", False)),
        ('{"message":"no","final":true,"type":"RangeError"}', ("limpet.crash", "RangeError: no", True)),
        ('{"message":"no","code":"sold_out","final":true}', ("sold_out", "no", True)),
    ],
)
def test_error_of_another_library_is_rebuilt(value: str, expected: tuple[str, str, bool]) -> None:
    assert _failure.describe(rebuild_error(value, "reason"))[:3] == expected


def test_any_error_fits_into_a_step() -> None:
    error = ValueError("\ud800" + "\1" * 2**20)
    vars(error)["loop"] = loop = []
    loop.append(loop)
    value, reason = encode_error(error)
    assert len(value.encode()) < 2**20 and isinstance(rebuild_error(value, reason), ValueError)
