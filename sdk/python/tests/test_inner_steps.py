"""Steps inside steps, as far as Python differs. The contract has the rules that all libraries share."""

import asyncio
import contextlib
import pickle
from typing import Any

import limpet
import pytest
from limpet._base._step_name import inner_prefix, outer_steps, quote_name
from limpet._task import StepRecord, StepStatus
from limpet.testing._fake_steps import FakeSteps
from scripted import keys_of
from virtual_time import in_virtual_time, now


class Declined(Exception):
    pass


async def nothing() -> None:
    pass


async def decline() -> None:
    raise Declined


def stored_steps(keys: Any) -> list[tuple[str, str]]:
    _, run, _ = next(iter(keys.cluster._runs.values()))
    return [(record.name, record.status.name) for record in run.steps.load()]


def test_names_with_colons_keep_their_outer_steps() -> None:
    name = inner_prefix((inner_prefix(("a:1", 2)) + "3:b", 1)) + "c"
    assert (name, outer_steps(name)) == ("2:a:1\x001:3:b\0c", [("a:1", 2), ("2:a:1\x003:b", 1)])
    assert quote_name(name) == "'c' in '3:b' in 'a:1' (count 2)"


async def test_interruption_passes_through_the_outer_step_as_a_copy(caplog: pytest.LogCaptureFixture) -> None:
    errors = []

    async def tool() -> None:
        await limpet.step("pay", nothing, at_most_once=True)

    async def method(_: Any) -> None:
        with pytest.raises(limpet.StepInterrupted) as caught:
            await limpet.step("tool", tool)
        errors.append(caught.value)
        if len(errors) == 1:
            keys.cluster.kill_worker_after_step("end")
        await limpet.step("end", nothing)

    async with keys_of(dict) as keys:
        keys.cluster.kill_worker_after_step("pay", stored=False)
        await keys.run(method)
    errors.append(pickle.loads(pickle.dumps(errors[0])))
    assert len(errors) == 3 and len({(type(one), one.name, one.step_id, str(one)) for one in errors}) == 1
    assert errors[0].name == "pay" and "'pay' in 'tool'" in str(errors[0]) and len(caplog.messages) == 1


async def test_retried_outer_step_stores_no_errors_and_repeats_no_inner_outcome() -> None:
    ids, tries = [], []

    async def pay() -> None:
        ids.append(limpet.step_id())

    async def tool() -> None:
        await limpet.step("pay", pay)
        tries.append(1)
        await limpet.step("mail", decline if len(tries) < 3 else nothing)

    async def method(_: Any) -> None:
        for _ in range(3):
            with contextlib.suppress(Declined):
                await limpet.step("tool", tool, retry=True)
        await limpet.step("end", nothing)

    async with keys_of(dict) as keys:
        await keys.run(method)
        assert stored_steps(keys) == [(name, "DONE") for name in ("1:tool\0pay", "1:tool\0mail", "tool", "end")]
    assert len(ids) == 1


@pytest.mark.parametrize("replays_card_error", [False, True])
async def test_later_attempt_takes_no_fallback_of_a_retried_execution(replays_card_error: bool) -> None:
    ran, attempts = [], []

    async def pay(name: str, is_declined: bool) -> None:
        ran.append(name)
        if is_declined:
            raise Declined

    async def tool(is_card_declined: bool) -> None:
        try:
            await limpet.step("card", pay, "card", is_card_declined, independent=True)
        except Declined:
            await limpet.step("wallet", pay, "wallet", not replays_card_error or len(attempts) > 1)

    async def method(_: Any) -> None:
        attempts.append(1)
        if len(attempts) == 1 + replays_card_error:
            keys.cluster.kill_worker_after_step("card")
        elif len(attempts) == 1:
            keys.cluster.kill_worker_after_step("wallet", stored=False)
        with pytest.raises(Declined):
            await limpet.step("tool", tool, True)
        await limpet.step("tool", tool, False, retry=True)

    async with keys_of(dict) as keys:
        await keys.run(method)
    assert ran == ["card", *["wallet"] * (1 + replays_card_error), "card"]


async def test_replayed_outer_error_consumes_the_inner_errors_but_keeps_their_calls() -> None:
    runs, seen, executions = [], [], []

    async def book(_: Any) -> None:
        runs.append(1)

    async def pay() -> None:
        await keys.cls.key("bank").run(0)
        executions.append(1)
        if len(executions) == 1:
            raise Declined

    async def tool() -> None:
        try:
            await limpet.step("pay", pay, independent=True)
        except Declined:
            await limpet.step("note", nothing)
            raise

    async def method(_: Any) -> None:
        with pytest.raises(Declined):
            await limpet.step("tool", tool)
        await limpet.step("refresh", nothing)
        await limpet.step("tool", tool, retry=True)
        seen.append(len(runs))

    async with keys_of(dict) as keys:
        await keys.run(book, "bank")
        keys._actions[0] = book
        keys.cluster.kill_worker_after_step("refresh")
        await keys.run(method)
    assert (seen, len(executions)) == ([2], 2)


async def test_blocking_functions_take_inner_steps_in_parallel() -> None:
    def tool() -> list[str]:
        return [asyncio.run(limpet.step("pay", limpet.step_id)) for _ in range(5)]

    async with keys_of(dict) as keys:
        ids = await keys.run(lambda _: asyncio.gather(*(limpet.step(f"tool{n}", tool) for n in range(5))))
    assert len({one for five in ids for one in five}) == 25


async def test_depth_is_limited() -> None:
    depths = []

    async def descend() -> None:
        depths.append(1)
        await limpet.step("a", descend)

    async with keys_of(dict) as keys:
        with pytest.raises(limpet.CallError, match="up to 8 steps") as caught:
            await keys.run(lambda _: limpet.step("a", descend))
    assert len(depths) == 8 and "\\0" not in caught.value.reason


@pytest.mark.parametrize("fails", [False, True])
@in_virtual_time
async def test_function_waits_for_its_inner_steps(fails: bool, caplog: pytest.LogCaptureFixture) -> None:
    tasks = []

    async def tool() -> None:
        tasks.append(asyncio.create_task(limpet.step("pay", asyncio.sleep, 3)))
        await asyncio.sleep(1)
        if fails:
            raise Declined

    async def method(_: Any) -> tuple[float, Any]:
        with contextlib.suppress(Declined):
            await limpet.step("tool", tool)
        return now(), *await asyncio.gather(*tasks, return_exceptions=True)

    async with keys_of(dict) as keys:
        seconds, outcome = await keys.run(method)
        assert stored_steps(keys) == [("1:tool\0pay", "DONE"), *[("tool", "DONE")] * (not fails)]
    assert (seconds, outcome, len(caplog.messages)) == (3, None, fails)


@in_virtual_time
async def test_running_step_of_a_failed_method_still_takes_inner_steps() -> None:
    async def tool() -> None:
        await asyncio.sleep(1)
        await limpet.step("pay", nothing)

    async def method(_: Any) -> None:
        await asyncio.gather(limpet.step("tool", tool, at_most_once=True), limpet.step("other", decline))

    async with keys_of(dict) as keys:
        with pytest.raises(limpet.CallError, match="Declined"):
            await keys.run(method)
        assert stored_steps(keys) == [("tool", "DONE"), ("1:tool\0pay", "DONE")]


async def test_text_that_a_step_cannot_record_is_dropped_in_later_attempts() -> None:
    async def method(self: Any) -> None:
        async def speak() -> None:
            for letter in "abc":
                await self.stream(letter * 900_000)

        await limpet.step("outer", limpet.step, "inner", speak, returns=None)
        await self.stream("end")

    async with keys_of(dict) as keys:
        keys._actions.append(method)
        keys.cluster.kill_worker_after_step("inner")
        chunks = [chunk async for chunk in await limpet.start(keys.cls.key("ann").run, 0)]
        _, run, _ = next(iter(keys.cluster._runs.values()))
    shown = ["restart" if one.restart else "dropped" if one.dropped else one.text[0] for one in chunks]
    assert shown == ["a", "b", "c", "restart", "a", "b", "dropped"]
    assert [record.streamed[-8:] for record in run.steps.load()] == ['b",null]'] * 2


async def test_large_value_leaves_less_room_for_text() -> None:
    async def method(self: Any) -> None:
        async def speak() -> str:
            await self.stream("a" * 900_000)
            await self.stream("b" * 900_000)
            return "x" * 3_000_000

        await limpet.step("a", speak)

    async with keys_of(dict) as keys:
        await keys.run(method)
        _, run, _ = next(iter(keys.cluster._runs.values()))
    assert run.steps.load()[0].streamed.endswith('a",null]')


def test_fake_counts_values_and_text_apart() -> None:
    steps, text = FakeSteps(), "t" * (2 << 20)
    for number in range(1, 6):
        steps.put(StepRecord("a", number, StepStatus.DONE, value="v" * (3 << 20), streamed=text))
    steps.put(StepRecord("b", 1, StepStatus.DONE))
    assert [len(record.streamed) for record in steps.load()] == [len(text)] * 4 + [len("[null]"), 0]
    with pytest.raises(limpet.StateError, match="the steps of the call would have"):
        steps.put(StepRecord("c", 1, StepStatus.DONE, value="v" * (1 << 20)))
