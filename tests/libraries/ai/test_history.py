"""Tests `limpet.pydantic_ai.History` in a fake cluster."""

import asyncio
import contextvars
import copy
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import limpet
import pytest
from limpet.pydantic_ai import History
from limpet.testing import FakeCluster
from pydantic_ai import (
    Agent,
    ApprovalRequired,
    BinaryContent,
    DeferredToolRequests,
    DeferredToolResults,
    ToolReturn,
    UserError,
)
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.messages import ModelRequest, ModelResponse, TextPart, ThinkingPart, UserPromptPart
from pydantic_ai.models.function import DeltaThinkingPart
from scripted_agent import Shop, Use, describe, in_loop

Work = Callable[[History], Awaitable[Any]]


class Keys:
    """Runs a test's functions as methods of a class with a history."""

    def __init__(self, recent: int) -> None:
        self.app = limpet.App()
        self.streamed = ""
        works: list[Work] = []
        results: dict[int, Any] = {}

        @self.app.stateful()
        class Support(limpet.Stored[dict[str, int]]):
            history = History(recent=recent)

            async def do(self, number: int) -> None:
                results[number] = await works[number](self.history)

            @limpet.method(shared=True)
            async def peek(self, number: int) -> None:
                results[number] = await works[number](self.history)

        self._works, self._results, self._class = works, results, Support

    async def do(self, work: Work, key: str = "ann", method: str = "do") -> Any:
        self._works.append(work)
        number = len(self._works) - 1
        call = await limpet.start(getattr(self._class.key(key), method), number)
        async for chunk in call:
            self.streamed = ("" if chunk.restart else self.streamed) + chunk.text
        await call.result()
        return self._results[number]

    async def turns(self, key: str = "ann") -> list[list[str]]:
        return [describe(turn.messages) for turn in await self.do(lambda history: history.last(100), key)]


@asynccontextmanager
async def serve(recent: int = 20) -> AsyncIterator[tuple[Keys, FakeCluster]]:
    keys = Keys(recent)
    async with FakeCluster(keys.app) as cluster:
        yield keys, cluster


@in_loop
async def test_run_streams_the_text_and_stores_a_turn() -> None:
    shop = Shop()
    async with serve() as (keys, cluster):
        assert (await keys.do(lambda history: history.run(shop.agent, "one"))).output == "Hello there"
        assert keys.streamed == "Hello there"
        await cluster.kill_worker()
        await keys.do(lambda history: history.run(shop.agent, "two"))
        assert shop.seen() == ["user: one", "text: Hello there", "user: two"]
        assert len(await keys.turns()) == 2


@in_loop
async def test_regenerate_is_pop_and_run() -> None:
    shop = Shop()

    async def regenerate(history: History) -> None:
        await history.run(shop.agent, (await history.pop()).prompt)

    async with serve() as (keys, _):
        await keys.do(lambda history: history.run(shop.agent, "one"))
        shop.script(["Again"])
        await keys.do(regenerate)
        assert await keys.turns() == [["user: one", "text: Again"]]


@pytest.mark.parametrize("has_greeting", [False, True])
@in_loop
async def test_the_system_prompt_outlives_the_first_turn(has_greeting: bool) -> None:
    shop = Shop(system_prompt="Be kind", instructions="Be brief")
    shop.script(["ok"])
    async with serve(recent=1) as (keys, _):
        if has_greeting:
            await keys.do(lambda history: history.add([ModelResponse([TextPart("Welcome")])]))
        for text in ("one", "two", "three"):
            await keys.do(lambda history: history.run(shop.agent, text))  # noqa: B023
            assert shop.seen().count("system: Be kind") == 1
        assert shop.seen() == ["system: Be kind", "user: two", "text: ok", "user: three"]
        assert getattr(shop.requests[-1][-1], "instructions", None) == "Be brief"
        if not has_greeting:
            messages = await keys.do(lambda history: history.messages(), method="peek")
            assert describe(messages) == ["system: Be kind", "user: three", "text: ok"]


@in_loop
async def test_messages_are_stored_exactly() -> None:
    shop = Shop()
    image = BinaryContent.narrow_type(BinaryContent(bytes(range(256)), media_type="image/png"))

    @shop.agent.tool_plain
    def draw() -> ToolReturn:
        return ToolReturn(["a picture", image], metadata={"cost": 1.5, "tags": [None]})

    shop.script([{9: DeltaThinkingPart(content="hm", signature="c2ln")}, Use("draw")], ["done ☃"])
    async with serve() as (keys, cluster):
        result = await keys.do(lambda history: history.run(shop.agent, ["look", image]))
        await cluster.kill_worker()
        messages = await keys.do(lambda history: history.messages())
    assert messages == result.all_messages()
    assert isinstance(thinking := messages[1].parts[0], ThinkingPart) and thinking.signature == "c2ln"


@in_loop
async def test_an_approval_continues_the_turn_and_a_prompt_declines_it() -> None:
    shop = Shop(output_type=[str, DeferredToolRequests])
    shop.script([Use("look"), Use("refund", {"dollars": 1})])
    approval = DeferredToolResults(approvals={"r": True})
    async with serve(recent=1) as (keys, _):
        await keys.do(lambda history: history.run(shop.agent, "one"))
        shop.script([Use("look"), Use("refund", {"dollars": 5}, "r")], ["done"])
        await keys.do(lambda history: history.run(shop.agent, "two"))
        assert shop.seen()[-2:] == ["denied", "user: two"]
        await keys.do(lambda history: history.run(shop.agent, deferred_tool_results=approval))
        assert (await keys.turns())[1][-3:] == ["success: {'stock': 3}", "success: refunded 5", "text: done"]
        with pytest.raises(limpet.CallError, match="waits for none"):
            await keys.do(lambda history: history.run(shop.agent, deferred_tool_results=approval))
    assert shop.paid == [-5]


@in_loop
async def test_a_caught_failure_keeps_the_payment_but_a_wrong_answer_changes_nothing() -> None:
    shop = Shop(output_type=[str, DeferredToolRequests])
    shop.script([Use("refund", {"dollars": 5}, "r")], [ConnectionError("down")])

    async def approve(history: History) -> None:
        for wrong in (DeferredToolResults(), DeferredToolResults(approvals={"r": True, "other": True})):
            with pytest.raises(limpet.AppError) as caught:
                await history.run(shop.agent, deferred_tool_results=wrong)
            assert caught.value.code == "not_waiting"
        with pytest.raises(UserError):
            await history.run(shop.agent, deferred_tool_results=DeferredToolResults(approvals={"r": True}), run_id="")
        with pytest.raises(ConnectionError):
            await history.run(shop.agent, deferred_tool_results=DeferredToolResults(approvals={"r": True}))

    async with serve() as (keys, _):
        await keys.do(lambda history: history.run(shop.agent, "one"))
        await keys.do(approve)
        assert await keys.turns() == [["user: one", "call: refund", "success: refunded 5"]]


@in_loop
async def test_add_takes_the_other_ways_to_run() -> None:
    shop = Shop(output_type=[str, DeferredToolRequests])
    shop.script([Use("refund", {"dollars": 5}, "r")], ["done"])
    imported = [
        message for text in "ab" for message in (ModelRequest([UserPromptPart(text)]), ModelResponse([TextPart(text)]))
    ]

    async def by_hand(history: History) -> None:
        await history.add(imported)
        await history.add([])
        async with shop.agent.run_stream("one", message_history=await history.messages()) as streamed:
            await streamed.get_output()
        await history.add(streamed)
        approval = DeferredToolResults(approvals={"r": True})
        async with shop.agent.run_stream(
            message_history=await history.messages(), deferred_tool_results=approval
        ) as rest:
            await rest.get_output()
        await history.add(rest.new_messages())

    async with serve() as (keys, _):
        await keys.do(by_hand)
        assert await keys.turns() == [
            ["user: a", "text: a"],
            ["user: b", "text: b"],
            ["user: one", "call: refund", "success: refunded 5", "text: done"],
        ]


@in_loop
async def test_the_users_event_handler_still_gets_the_events() -> None:
    shop, kinds = Shop(), []

    async def handler(context: Any, events: AsyncIterable[Any]) -> None:
        async for event in events:
            kinds.append(event.event_kind)
            return

    async with serve() as (keys, _):
        await keys.do(lambda history: history.run(shop.agent, "one", event_stream_handler=handler))
        assert (keys.streamed, kinds) == ("Hello there", ["part_start"])


@in_loop
async def test_mistakes_are_refused_before_the_model_is_asked() -> None:
    shop = Shop()
    with pytest.raises(ValueError, match="recent is 0"):
        History(recent=0)
    async with serve() as (keys, _):
        with pytest.raises(limpet.CallError, match=r"Durability\(\)"):
            await keys.do(lambda history: history.run(Agent(shop.agent.model), "one"))
        with pytest.raises(limpet.CallError, match="message_history can't be an option"):
            await keys.do(lambda history: history.run(shop.agent, "one", message_history=[]))
        with pytest.raises(limpet.CallError, match="a shared method"):
            await keys.do(lambda history: history.run(shop.agent, "one"), method="peek")
        with pytest.raises(limpet.CallError, match="pass the result of a run"):
            await keys.do(lambda history: history.add("text"))  # type: ignore[arg-type]
    assert not shop.requests


@in_loop
async def test_two_keys_behind_a_shared_queue_keep_their_own_calls() -> None:
    shop = Shop()
    shop.script([Use("pay", {"dollars": 7}, "same")], ["done"])
    jobs = asyncio.Queue[tuple[Callable[[], Awaitable[Any]], asyncio.Future[Any]]]()
    consumers: list[asyncio.Task[None]] = []

    async def consume() -> None:
        while True:
            job, future = await jobs.get()
            try:
                future.set_result(await job())
            except Exception as error:
                future.set_exception(error)

    def queued(text: str) -> Work:
        async def work(history: History) -> None:
            if not consumers:  # the consumer inherits the context of the first call
                consumers.append(asyncio.create_task(consume()))
            jobs.put_nowait((lambda: history.run(shop.agent, text), future := asyncio.Future[Any]()))
            await future

        return work

    async with serve() as (keys, _):
        await asyncio.gather(keys.do(queued("ann"), "ann"), keys.do(queued("bob"), "bob"))
        await keys.do(queued("again"), "ann")
        consumers[0].cancel()
        assert [turn[0] for turn in await keys.turns("ann")] == ["user: ann", "user: again"]
        assert await keys.turns("bob") == [["user: bob", "call: pay", "success: paid 7", "text: done"]]
    assert shop.paid == [7, 7, 7]


@in_loop
async def test_a_job_that_has_outlived_its_call_does_not_join_the_next_call() -> None:
    shop, jobs = Shop(), list[Callable[[], Awaitable[Any]]]()

    async def leave_job(history: History) -> None:
        jobs.append(lambda: history.run(shop.agent, "late"))

    async def run_job(_: History) -> None:
        with pytest.raises(RuntimeError):
            await asyncio.create_task(run_in_consumer(), context=contextvars.Context())

    async def run_in_consumer() -> None:
        await jobs[0]()

    async with serve() as (keys, _):
        await keys.do(leave_job)
        await keys.do(run_job)
    assert not shop.requests


@in_loop
async def test_a_turn_that_is_too_large_even_with_short_parts_leaves_a_note() -> None:
    parts = [TextPart("x" * 8000)] * 500

    async def add(history: History) -> None:
        with pytest.raises(limpet.AppError, match="too large"):
            await history.add([ModelRequest([UserPromptPart("one")]), ModelResponse(parts)])

    async with serve() as (keys, _):
        await keys.do(add)
        ((_, note),) = await keys.turns()
    assert "too large to store" in note


@pytest.mark.parametrize("is_next_turn", [False, True])
@in_loop
async def test_a_repeated_decision_does_not_answer_the_next_question(is_next_turn: bool) -> None:
    shop = Shop(output_type=[str, DeferredToolRequests])
    first, second = ([Use("refund", {"dollars": dollars}, "call_0")] for dollars in (1, 999))
    shop.script(first, ["done"] if is_next_turn else second, ["done"])

    def say(text: str) -> Work:
        return lambda history: history.run(shop.agent, text)

    def approve(asked: Any) -> Work:
        results = asked.output.build_results(approve_all=True)
        return lambda history: history.run(shop.agent, deferred_tool_results=results)

    async with serve(recent=1) as (keys, _):
        asked = await keys.do(say("one"))
        asked_again = await keys.do(approve(asked))
        if is_next_turn:
            shop.script(["ok"])
            await keys.do(say("two"))
            shop.script(second, ["done"])
            asked_again = await keys.do(say("three"))
        with pytest.raises(limpet.CallError, match="the last turn waits for"):
            await keys.do(approve(asked))
        (turn,) = await keys.do(lambda history: history.last(1))
        assert shop.paid == [-1] and turn.waiting.approvals == asked_again.output.approvals
        assert (await keys.do(approve(asked_again))).output == "done"
    assert shop.paid == [-1, -999]


@pytest.mark.parametrize("way", ["run", "run_stream"])
@in_loop
async def test_the_turn_has_the_messages_as_they_were_before_a_processor(way: str) -> None:
    def censor(messages: list[Any]) -> list[Any]:
        messages = copy.deepcopy(messages[-3:])
        for part in (part for message in messages for part in message.parts if part.part_kind == "user-prompt"):
            part.content = "censored"
        return [ModelRequest([UserPromptPart("summary")]), *messages]

    shop = Shop(capabilities=[ProcessHistory(censor)])
    answers = iter([[Use("pay", {"dollars": 1})], [Use("look")], ["ok"]])
    shop.next_answer = lambda: next(answers)

    async def by_hand(history: History) -> None:
        async with shop.agent.run_stream("one") as streamed:
            await streamed.get_output()
        await history.add(streamed)

    async with serve() as (keys, _):
        await keys.do(by_hand if way == "run_stream" else lambda history: history.run(shop.agent, "one"))
        assert await keys.turns() == [
            ["user: one", "call: pay", "success: paid 1", "call: look", "success: {'stock': 3}", "text: ok"]
        ]


@in_loop
async def test_a_prompt_that_cannot_be_stored_is_refused_before_the_run() -> None:
    shop = Shop()
    async with serve() as (keys, _):
        with pytest.raises(limpet.CallError, match="the prompt can't be stored"):
            await keys.do(lambda history: history.run(shop.agent, "half \ud83d"))
        with pytest.raises(limpet.CallError) as caught:
            await keys.do(lambda history: history.run(shop.agent, "x" * 2_500_000))
    assert caught.value.code == "too_large" and not shop.requests


@in_loop
async def test_a_run_fails_if_its_turn_has_lost_a_value() -> None:
    shop = Shop(output_type=[str, DeferredToolRequests])

    @shop.agent.tool_plain(metadata={"limpet": False})
    async def ask() -> None:
        raise ApprovalRequired({"order": object()})

    async def run(history: History) -> None:
        with pytest.raises(limpet.StateError, match="has no JSON form"):
            await history.run(shop.agent, "one")

    shop.script([Use("pay", {"dollars": 1})], [Use("ask")])
    async with serve() as (keys, _):
        await keys.do(run)
        (turn,) = await keys.do(lambda history: history.last(1))
    assert turn.error == "The answer has failed." and "success: paid 1" in describe(turn.messages)


@pytest.mark.parametrize("is_large", [False, True])
@in_loop
async def test_add_raises_an_error_if_it_loses_a_part_of_the_turn(is_large: bool) -> None:
    answer = ModelResponse([TextPart("x" * (4 << 20 if is_large else 1))], metadata={} if is_large else {"a": object()})

    async def add(history: History) -> tuple[Any, str | None]:
        with pytest.raises(limpet.AppError if is_large else limpet.StateError) as caught:
            await history.add([ModelRequest([UserPromptPart("one")]), answer])
        return caught.value, (await history.last(1))[0].error

    async with serve() as (keys, _):
        error, shown = await keys.do(add)
        assert (await keys.turns())[0][0] == "user: one"  # a method that catches the error keeps its payments
    assert error.code == ("too_large" if is_large else "limpet.bad_state") and shown
