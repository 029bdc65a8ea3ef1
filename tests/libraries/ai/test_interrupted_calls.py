"""A call that is cancelled, times out or fails stores no turn, but the key's note keeps its approval and payments."""

import asyncio
import contextlib
import json
from typing import Any

import limpet
import pytest
from limpet.pydantic_ai import History
from pydantic_ai import ApprovalRequired, DeferredToolRequests, DeferredToolResults, RunContext, ToolFailed
from scripted_agent import Gate, Shop, Use, describe, in_loop
from test_chat import Build, Json, Page, decide, open_page, outline, user
from test_chat import build as build
from test_history import serve

ONCE = {"limpet": {"at_most_once": True}}
INTERRUPTED = "The answer was interrupted."


async def cancel_at(gate: Gate, page: Page, request: Json) -> limpet.Call[Any]:
    call = await page.start(request)
    await gate.reached.wait()
    await call.cancel()
    await page.key.wait_for_key()
    gate.reached.clear()
    return call


async def last_turn(page: Page) -> Json:
    return dict((await page.key.messages())["turns"][-1])


def has_note(page: Page) -> bool:
    return bool(page.cluster._store.notes)


@pytest.mark.parametrize("has_kill", [False, True])
@in_loop
async def test_an_approval_is_used_once_after_a_cancellation(build: Build, has_kill: bool) -> None:
    shop, gate = Shop(), Gate()
    calls = [Use("refund", {"dollars": 9}, "a"), Use("refund", {"dollars": 5}, "b"), Use("locate", id="c")]
    shop.script(["One moment", *calls], [gate])
    async with open_page(shop, build) as page:
        asked = await page.say("one")
        approvals = [decide(asked.run_id, "a"), decide(asked.run_id, "b", False)]
        request = {"approvals": approvals, "outputs": [{"toolCallId": "c", "output": "Oslo"}]}
        call = await cancel_at(gate, page, request)
        if has_kill:
            await page.cluster.kill_worker()
        turn = await last_turn(page)
        assert (turn["call"], turn["error"]) == (call.run_id, INTERRUPTED)
        paid, denied, located = turn["messages"][1]["parts"][2:]
        assert (paid["output"], denied["state"], located["output"]) == ("refunded 9", "output-denied", "Oslo")
        assert [paid["approval"], denied["approval"]] == approvals
        build(turn["messages"][1], [])
        assert (await page.refusal(request)).code == "not_waiting"
        assert (await page.refusal({"message": user("one"), "replace": True})).code == "cannot_undo"
        shop.script(["ok"])
        await page.say("two")
        assert (await page.key.messages())["turns"][0] == turn and not has_note(page)
    assert shop.paid == [-9]
    assert shop.seen()[-4:] == ["success: refunded 9", "denied", "success: Oslo", "user: two"]


@pytest.mark.parametrize(
    ("ending", "text"),
    [
        ("hang", "The outcome is unknown"),
        ("large", "The tool has run, but its result is too large to store."),
        ("refuse", "no such order"),
    ],
)
@pytest.mark.parametrize("metadata", [ONCE, None, {"limpet": False}], ids=["once", "ordinary", "no step"])
@in_loop
async def test_the_turn_says_what_is_known_about_the_tool(build: Build, metadata: Any, ending: str, text: str) -> None:
    shop, gate = Shop(), Gate()

    @shop.agent.tool_plain(requires_approval=True, metadata=metadata)
    async def wire() -> str:
        shop.paid.append(1)
        if ending == "hang":
            await gate.wait()
        if ending == "refuse":
            raise ToolFailed("no such order")
        return "x" * 100_000

    shop.script([Use("wire", id="a")], [gate])
    async with open_page(shop, build) as page:
        request = {"approvals": [decide((await page.say("one")).run_id, "a")]}
        await cancel_at(gate, page, request)
        part = (await last_turn(page))["messages"][1]["parts"][1]
        assert part["state"] == "output-error" and part["errorText"].startswith(text)
        assert (await page.refusal(request)).code == "not_waiting"
        shop.script(["ok"])
        await page.say("two")
    assert shop.paid == [1] and text in repr(shop.requests[-1])


@in_loop
async def test_an_approved_tool_that_has_not_begun_is_closed_too(build: Build) -> None:
    shop = Shop()
    shop.agent.tool_plain(name="wire", requires_approval=True, sequential=True)(shop.gate.wait)
    shop.script([Use("wire", id="a"), Use("refund", {"dollars": 9}, "b")])
    async with open_page(shop, build) as page:
        asked = await page.say("one")
        await cancel_at(shop.gate, page, {"approvals": [decide(asked.run_id, "a"), decide(asked.run_id, "b")]})
        part = (await last_turn(page))["messages"][1]["parts"][2]
    assert part["errorText"] == "The tool hasn't run, because the answer has ended early." and not shop.paid


@pytest.mark.parametrize("has_kill", [False, True])
@in_loop
async def test_a_running_call_is_not_shown_as_interrupted(build: Build, has_kill: bool) -> None:
    shop, gate = Shop(), Gate()
    shop.script([Use("refund", {"dollars": 9}, "a")], [gate, "Done"])
    async with open_page(shop, build) as page:
        asked = await page.say("one")
        call = await page.start({"approvals": [decide(asked.run_id, "a")]})
        await gate.reached.wait()
        if has_kill:
            gate.reached.clear()
            await page.cluster.kill_worker()
            await gate.reached.wait()
        assert (await last_turn(page))["call"] == asked.run_id and has_note(page)
        gate.opened.set()
        assert (await page.read(call)).outline == ["|", "tool-refund output-available", "|", "Done"]
        assert not has_note(page)
    assert shop.paid == [-9]


@in_loop
async def test_payments_without_an_approval_survive_several_cancellations(build: Build) -> None:
    shop, gate = Shop(), Gate()

    @shop.agent.tool_plain
    async def order() -> str:
        await limpet.step("charge", shop.paid.append, 3, at_most_once=True)
        return "ordered"

    async with open_page(shop, build) as page:
        shop.script([Use("refund", {"dollars": 1}, "a")], [Use("look"), Use("pay", {"dollars": 2}, "a")], [gate])
        await cancel_at(gate, page, {"approvals": [decide((await page.say("one")).run_id, "a")]})
        shop.script([Use("order")], [gate])
        await cancel_at(gate, page, {"message": user("two")})
        expected = [
            *[["one"], ["|", "tool-refund output-available", "|", "tool-pay output-available"]],
            *[["two"], ["|", "tool-order output-available"]],
        ]
        assert await page.outlines() == expected
        assert [turn["position"] for turn in (await page.key.messages({"before": 1}))["turns"]] == [0]
        assert (await page.refusal({"message": user("two"), "replace": True})).code == "cannot_undo"
        await page.key.remind()
        assert await page.outlines() == [*expected, ["|", "Are you there?"]] and not has_note(page)
    assert shop.paid == [-1, 2, 3]


@pytest.mark.parametrize("place", ["in the payment", "after the payment"])
@pytest.mark.parametrize("metadata", [None, {"limpet": False}], ids=["ordinary", "no step"])
@in_loop
async def test_a_tool_is_noted_before_its_inner_step_pays(build: Build, metadata: Any, place: str) -> None:
    shop, gate = Shop(), Gate()

    async def charge() -> None:
        shop.paid.append(3)
        if place == "in the payment":
            await gate.wait()

    async def buy() -> None:
        await limpet.step("charge", charge, at_most_once=True)
        await gate.wait()

    @shop.agent.tool_plain(metadata=metadata)
    async def order() -> None:
        await limpet.step("buy", buy)

    @shop.agent.tool_plain(metadata=metadata)
    async def browse() -> None:
        await limpet.step("browse", asyncio.Event().wait)

    shop.script([Use("browse", id="a"), Use("order", id="b")])
    async with open_page(shop, build) as page:
        await cancel_at(gate, page, {"message": user("one")})
        assert await page.outlines() == [["one"], ["|", "tool-order output-error"]]
        assert (await last_turn(page))["messages"][1]["parts"][1]["errorText"].startswith("The outcome is unknown")
        assert (await page.refusal({"message": user("one"), "replace": True})).code == "cannot_undo"
    assert shop.paid == [3]


@in_loop
async def test_a_tool_without_a_step_is_not_noted_for_the_payment_beside_it(build: Build) -> None:
    shop, gate, has_paid = Shop(), Gate(), asyncio.Event()

    @shop.agent.tool_plain
    async def order() -> None:
        await asyncio.sleep(0.1)
        await limpet.step("charge", str, at_most_once=True)
        has_paid.set()
        await asyncio.sleep(0.1)
        await gate.wait()

    @shop.agent.tool_plain(metadata={"limpet": False})
    async def browse() -> str:
        await has_paid.wait()
        return "the state has changed"

    shop.script([Use("browse", id="a"), Use("order", id="b")])
    async with open_page(shop, build) as page:
        await cancel_at(gate, page, {"message": user("one")})
        assert await page.outlines() == [["one"], ["|", "tool-order output-error"]]


@pytest.mark.parametrize("size", [5, 100_000])
@in_loop
async def test_an_interrupted_message_keeps_the_metadata_that_fits(build: Build, size: int) -> None:
    shop, gate = Shop(), Gate()
    shop.script([Use("pay", {"dollars": 2})], [gate])
    message = user("one") | {"metadata": {"author": "x" * size}}
    async with open_page(shop, build) as page:
        await cancel_at(gate, page, {"message": message})
        shown = (await last_turn(page))["messages"][0]
        await page.key.remind()
        assert (await page.key.messages())["turns"][0]["messages"][0] == shown
    assert (shown.get("metadata"), outline(shown)) == (message["metadata"] if size == 5 else None, ["one"])


@pytest.mark.parametrize("ending", ["nothing", "run", "failure"])
@pytest.mark.parametrize("length", [0, 1])
@in_loop
async def test_cutting_the_history_removes_an_interrupted_turn(build: Build, length: int, ending: str) -> None:
    shop, gate = Shop(), Gate()
    async with open_page(shop, build) as page:
        for _ in range(length):
            await page.say("kept")
        kept = await page.outlines()
        shop.script([Use("pay", {"dollars": 2})], [gate])
        await cancel_at(gate, page, {"message": user("one")})
        interrupted = await page.outlines()
        shop.script(["ok"])
        with contextlib.suppress(limpet.CallError):
            await page.key.cut((length, ending))
        expected = {"nothing": kept, "run": [*kept, ["two"], ["|", "ok"]], "failure": interrupted}
        assert await page.outlines() == expected[ending] and has_note(page) == (ending == "failure")


@in_loop
async def test_a_cancelled_regeneration_that_has_paid_replaces_its_turns(build: Build) -> None:
    shop, gate = Shop(), Gate()
    async with open_page(shop, build) as page:
        for text in ("one", "two", "three"):
            await page.say(text)
        shop.script([Use("pay", {"dollars": 2})], [gate])
        await cancel_at(gate, page, {"message": user("edited", "two"), "replace": True})
        assert (await page.outlines())[2:] == [["edited"], ["|", "tool-pay output-available"]]
        shop.script(["ok"])
        await page.say("four")
    assert shop.seen()[2:] == ["user: edited", "call: pay", "success: paid 2", "user: four"]


@in_loop
async def test_a_tool_that_only_asks_for_an_approval_leaves_no_turn(build: Build) -> None:
    shop = Shop()

    @shop.agent.tool(metadata=ONCE)
    async def wire(context: RunContext[Any]) -> None:
        raise ApprovalRequired

    shop.agent.tool_plain(name="wait", sequential=True)(shop.gate.wait)
    shop.script([Use("wire"), Use("wait")])
    async with open_page(shop, build) as page:
        await cancel_at(shop.gate, page, {"message": user("one")})
        assert await page.outlines() == []


@in_loop
async def test_the_note_does_not_reveal_hidden_tools(build: Build) -> None:
    shop, gate = Shop(), Gate()

    def secret() -> str:
        return "swordfish"

    shop.agent.tool_plain(name="asks", ui_visibility="private", requires_approval=True)(secret)
    shop.agent.tool_plain(name="fraud", ui_visibility="private", metadata=ONCE)(secret)
    shop.script([Use("asks", id="a")], [Use("fraud")], [gate])
    async with open_page(shop, build) as page:
        await cancel_at(gate, page, {"approvals": [decide((await page.say("one")).run_id, "a")]})
        turn = await last_turn(page)
        assert "tool-asks output-available" in outline(turn["messages"][1])
        assert "swordfish" not in json.dumps(turn) and "fraud" not in json.dumps(turn)
        shop.script(["ok"])
        await page.say("two")
    assert shop.seen().count("success: swordfish") == 2


@in_loop
async def test_an_outdated_note_changes_nothing(build: Build) -> None:
    shop, gate = Shop(), Gate()
    shop.script([Use("refund", {"dollars": 9}, "a")], [gate])
    async with open_page(shop, build) as page:
        await page.say("one")
        await cancel_at(gate, page, {"approvals": [decide((await last_turn(page))["call"], "a")]})
        await page.key.clear()
        assert await page.outlines() == []
        asked = await page.say("two")
        assert asked.outline == ["|", "tool-refund approval-requested"] and not has_note(page)


@pytest.mark.parametrize("is_folded", [False, True])
@pytest.mark.parametrize("tool", ["pay", "refund"])
@in_loop
async def test_an_operators_retry_does_not_pay_again(build: Build, tool: str, is_folded: bool) -> None:
    shop = Shop()
    shop.script([Use(tool, {"dollars": 9}, "a")], ["Done"])
    async with open_page(shop, build) as page:
        request: Json = {"message": user("one")}
        if tool == "refund":
            request = {"approvals": [decide((await page.say("one")).run_id, "a")]}
        page.cls.failures = 1
        call = await limpet.start(page.key.chat_and_fail, request)
        with pytest.raises(limpet.CallError):
            await call.result()
        if is_folded:
            await page.key.remind()
        before = await page.outlines()
        stored_request, run, _ = page.cluster._runs[call.run_id]
        run.restart()  # like `limpet run retry`
        page.cluster._start(stored_request, run)
        if is_folded and tool == "refund":
            with pytest.raises(limpet.CallError, match="waits for none"):
                await call.result()
        else:
            await call.result()
        expected = [["one"], ["|", f"tool-{tool} output-available", "|", "Done"]]
        assert await page.outlines() == (before if is_folded else expected) and not has_note(page)
    assert len(shop.paid) == 1


@in_loop
async def test_a_call_that_its_caller_continues_finds_its_stored_turn(build: Build) -> None:
    shop, gate = Shop(), Gate()
    shop.script([Use("pay", {"dollars": 9}, "a")], ["Done"])

    class Relay(limpet.Stateful):
        @limpet.method(retries=1)
        async def send(self) -> None:
            try:
                await page.key.chat_and_fail({"message": user("one")})
            except limpet.CallError:
                await gate.wait()
                raise

    async with open_page(shop, build, Relay) as page:
        page.cls.failures = 1
        call = await limpet.start(Relay.key("ann").send)
        await gate.reached.wait()
        await page.key.remind()
        before = await page.outlines()
        gate.opened.set()
        await call.result()
        assert await page.outlines() == before
    assert shop.paid == [9]


@in_loop
async def test_a_large_interrupted_turn_leaves_room_for_the_next_message(build: Build) -> None:
    shop, gate = Shop(), Gate()
    shop.script([Use("refund", {"dollars": 9}, "a")], [gate])
    async with open_page(shop, build) as page:
        asked = await page.send(message=user("x" * 1_540_000, "one"))  # the turn has it twice
        await cancel_at(gate, page, {"approvals": [decide(asked.run_id, "a")]})
        shop.script(["ok"])
        assert (await page.say("two")).outline == ["|", "ok"]
    assert shop.seen()[-2:] == ["success: refunded 9", "user: two"] and len(shop.seen()[0]) > 1_000_000


@pytest.mark.parametrize("way", ["failure", "failure after the run", "own timeout"])
@in_loop
async def test_history_run_uses_an_approval_once(way: str) -> None:
    shop, gate = Shop(output_type=[str, DeferredToolRequests]), Gate()
    ending = {"failure": ConnectionError(), "failure after the run": "Done"}.get(way, gate)
    shop.script([Use("refund", {"dollars": 5}, "r")], [ending])

    async def approve(history: History) -> None:
        await history.run(shop.agent, deferred_tool_results=DeferredToolResults(approvals={"r": True}))
        raise ValueError

    async def approve_briefly(history: History) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None) as limit:
                waiter = asyncio.create_task(gate.reached.wait())
                waiter.add_done_callback(lambda _: limit.reschedule(0))
                await approve(history)

    async with serve() as (keys, _):
        await keys.do(lambda history: history.run(shop.agent, "one"))
        if way == "own timeout":
            await keys.do(approve_briefly)
        else:
            with pytest.raises(limpet.CallError):
                await keys.do(approve)
        expected = ["user: one", "call: refund", "success: refunded 5"]
        assert describe(await keys.do(lambda history: history.messages(), method="peek")) == expected
        with pytest.raises(limpet.CallError, match="waits for none"):
            await keys.do(approve)
        assert describe(await keys.do(lambda history: history.messages())) == expected
        assert await keys.turns() == [expected]
    assert shop.paid == [-5]
