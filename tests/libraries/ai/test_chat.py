"""Tests `limpet.pydantic_ai.Chat` in a fake cluster. The AI SDK itself builds the page's messages from the chunks."""

import asyncio
import base64
import json
import shutil
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import limpet
import pytest
from limpet.pydantic_ai import Chat
from limpet.testing import FakeCluster
from pydantic import BaseModel
from pydantic_ai import (
    ApprovalRequired,
    CustomEvent,
    DeferredToolRequests,
    ModelRetry,
    RunContext,
    ToolReturn,
    UserError,
)
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.messages import ModelMessagesTypeAdapter, ModelResponse, TextPart
from pydantic_ai.models.function import DeltaThinkingPart, DeltaToolCall
from pydantic_ai.ui.vercel_ai.response_types import DataChunk
from scripted_agent import Gate, Shop, Use, describe, in_loop

Json = dict[str, Any]
Build = Callable[[Json | None, list[Json]], Json]
ROOT = Path(__file__).parents[3]
BUILD_MESSAGES = """
import { createInterface } from 'node:readline';
import { readUIMessageStream, uiMessageChunkSchema, validateUIMessages } from 'ai';
for await (const line of createInterface(process.stdin)) {
  let [message, chunks] = JSON.parse(line);
  const errors = [];
  for (const chunk of chunks) if (!(await uiMessageChunkSchema().validate(chunk)).success) errors.push(chunk);
  const options = { message: message ?? undefined, stream: ReadableStream.from(chunks) };
  for await (message of readUIMessageStream({ ...options, onError: (error) => errors.push(error.message) }));
  if (message.parts.length) await validateUIMessages({ messages: [message] }).catch((e) => errors.push(e.message));
  console.log(JSON.stringify([message, errors]));
}
"""


@pytest.fixture(scope="module")
def build() -> Iterator[Build]:
    node = shutil.which("node", path=ROOT / ".tools/node-22/bin") or "node"
    command = [node, "--input-type=module", "-e", BUILD_MESSAGES]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT / "sdk/typescript", stdin=pipe, stdout=pipe, text=True) as process:

        def ask(message: Json | None, chunks: list[Json]) -> Json:
            assert process.stdin and process.stdout
            print(json.dumps([message, chunks]), file=process.stdin, flush=True)
            built, errors = json.loads(process.stdout.readline())
            assert not errors
            return dict(built)

        yield ask


def user(text: str, message_id: str = "") -> Json:
    return {"id": message_id or text, "role": "user", "parts": [{"type": "text", "text": text}]}


def decide(run_id: str, call_id: str, approved: bool = True) -> Json:
    """Returns the decision on a question that a call of `chat` has asked."""
    return {"id": f"{run_id}:{call_id}", "approved": approved}


def outline(message: Json) -> list[str]:
    return [
        "|" if part["type"] == "step-start" else part.get("text") or f"{part['type']} {part.get('state', '')}".strip()
        for part in message["parts"]
    ]


@dataclass
class Reply:
    run_id: str
    values: list[Any]  # as streamed by the last attempt
    earlier_values: list[Any]  # of the attempt before
    messages: list[Json]  # as the page has built them
    last: str

    @property
    def outline(self) -> list[str]:
        return outline(self.messages[-1])


class Page:
    def __init__(self, cls: Any, cluster: FakeCluster, build: Build) -> None:
        self.cls, self.key, self.cluster, self._build = cls, cls.key("ann"), cluster, build

    async def start(self, request: Any) -> limpet.Call[Any]:
        return await limpet.start(self.key.chat, request)

    async def send(self, **request: Any) -> Reply:
        return await self.read(await self.start(request))

    async def say(self, text: str, end: str = "finish") -> Reply:
        return await self.read(await self.start({"message": user(text)}), end)

    async def read(self, call: limpet.Call[Any], end: str = "finish") -> Reply:
        """Reads an answer as the page does, and checks that a reload shows the same."""
        values: list[Any] = []
        earlier_values: list[Any] = []
        async for chunk in call:
            if chunk.restart:
                values, earlier_values = [], values
            values += [chunk.value or chunk.text] if chunk.value or chunk.text else []
        result = await call.result()
        last = result.pop("last")
        turn, *rest = values
        chunks: list[Json] = []
        for value in rest:
            if isinstance(value, str):
                text_id = next(chunk["id"] for chunk in reversed(chunks) if chunk["type"] == "text-start")
                value = {"type": "text-delta", "id": text_id, "delta": value}
            chunks.append(value)
        kinds = [chunk["type"] for chunk in chunks]
        assert (turn["type"], kinds[0], kinds[-1]) == ("turn", "start", end)
        assert kinds.count("start-step") == kinds.count("finish-step")
        by_role = {message["role"]: message for message in turn["messages"]}
        answer = self._build(by_role.pop("assistant", None), chunks[:-1] if kinds[-1] == "error" else chunks)
        messages = [*by_role.values(), *[answer] * bool(answer["parts"])]
        stored = (await self.key.messages())["turns"][-1]
        assert stored == {"position": turn["position"], "call": call.run_id, "messages": messages, **result}
        assert result == ({"error": chunks[-1]["errorText"]} if end == "error" else {})
        assert last == messages[-1]["id"]
        return Reply(call.run_id, values, earlier_values, messages, last)

    async def refusal(self, request: Any) -> limpet.CallError:
        before = (await self.key.messages())["turns"]
        call = await self.start(request)
        assert [chunk async for chunk in call] == []
        with pytest.raises(limpet.CallError) as caught:
            await call.result()
        assert (await self.key.messages())["turns"] == before
        return caught.value

    async def outlines(self) -> list[list[str]]:
        return [outline(message) for turn in (await self.key.messages())["turns"] for message in turn["messages"]]


async def ignore_events(context: Any, events: Any) -> None:
    """Makes a run stream, because the scripted model can only stream."""
    async for _ in events:
        pass


@asynccontextmanager
async def open_page(shop: Shop, build: Build, *others: type[limpet.Stateful]) -> AsyncIterator[Page]:
    app = limpet.App()
    for other in others:
        app.stateful()(other)

    @app.stateful()
    class Conversation(Chat[dict[str, str]]):
        agent, failures = shop.agent, 0

        @property
        def run_options(self) -> Json:
            return {"deps": self}

        async def plan(self) -> None:
            self.timer("remind", after="1h").remind()

        async def remind(self) -> None:
            await self.history.add([ModelResponse([TextPart("Are you there?")])])

        async def say(self, text: str) -> None:
            await self.history.run(self.agent, text)

        async def say_by_hand(self, text: str) -> None:
            await self.history.add(await self.agent.run(text, event_stream_handler=ignore_events))

        async def say_in_step(self, text: str) -> None:
            async def run() -> bytes:
                return (await self.agent.run(text, event_stream_handler=ignore_events)).new_messages_json()

            await self.history.add(ModelMessagesTypeAdapter.validate_json(await limpet.step("whole run", run)))

        async def fill(self, texts: list[str]) -> None:
            for text in texts:
                await self.history.add([ModelResponse([TextPart(text)])])

        async def first_item(self) -> str:
            return (await self.history.read(0, 1))[0].model_dump_json()

        async def wait_for_key(self) -> None:
            """Returns after the key's earlier calls have ended, and doesn't use the history."""

        async def clear(self) -> None:
            self.history.clear()

        async def cut(self, order: tuple[int, str]) -> None:
            length, ending = order
            await (self.history.truncate(length) if length else self.history.clear())
            if ending == "run":
                await self.say("two")
            assert ending != "failure"

        async def chat_and_fail(self, request: Any) -> None:
            await self.chat(request)
            if Conversation.failures:
                Conversation.failures -= 1
                raise ValueError

        async def title(self) -> str:
            return self.state["title"]

    async with FakeCluster(app) as cluster:
        yield Page(Conversation, cluster, build)


@in_loop
async def test_a_reload_shows_what_the_page_has_built(build: Build) -> None:
    shop = Shop(system_prompt="secret", instructions="secret")

    @shop.agent.tool(metadata={"limpet": False})
    async def rename(context: RunContext[Any]) -> ToolReturn:
        context.deps.state["title"] = "Lamps"
        return ToolReturn(None, metadata=DataChunk(type="data-title", data="Lamps"))

    thought = {9: DeltaThinkingPart(content="hm", signature="c2ln")}
    shop.script([thought, "Let ", "me", Use("look"), Use("rename")], [Use("pay", {"dollars": "many"})], ["So", "ld"])
    file = {"type": "file", "mediaType": "image/png", "url": "data:image/png;base64,+/8=", "filename": "a.png"}
    message = {"id": "m", "role": "user", "parts": [{"type": "text", "text": "this"}, file], "metadata": {"a": None}}
    async with open_page(shop, build) as page:
        reply = await page.send(message=message, approvals=[], outputs=[])
        assert await page.key.title() == "Lamps"
        assert '"text":"this"' in (await page.key.first_item())[:100]  # `limpet key get --list` shows only the start
    assert reply.messages[0] == message
    assert reply.outline == [
        *["|", "hm", "Let me", "tool-look output-available", "tool-rename output-available", "data-title"],
        *["|", "tool-pay output-error", "|", "Sold"],
    ]
    assert [value for value in reply.values if isinstance(value, str)] == ["Let ", "me", "So", "ld"]
    assert "secret" not in json.dumps(reply.values)
    assert vars(shop.requests[0][0].parts[-1])["content"][1].data == b"\xfb\xff"


@in_loop
async def test_the_turn_is_published(build: Build) -> None:
    async with open_page(Shop(), build) as page:
        cursor = (await page.key.messages())["cursor"]
        await page.say("one")
        async with limpet.watch(page.cls, "ann", after=cursor) as updates:
            assert (await anext(updates)).value == {"type": "turn", "position": 0}


def with_part(**part: Any) -> Json:
    return {"message": user("x") | {"parts": [part]}}


def nested(depth: int) -> Any:
    return [nested(depth - 1)] if depth else 0


@in_loop
async def test_bad_requests_are_refused(build: Build) -> None:
    cases: list[tuple[Any, str]] = [
        ("hello", "request is 'hello'"),
        ({}, "either a message"),
        ({"messages": []}, "the fields are message, replace"),
        ({"message": user("x"), "approvals": [{"id": "a", "approved": True}]}, "either a message"),
        ({"message": user("x") | {"role": "system"}}, "request.message.role is 'system'"),
        ({"message": user("x") | {"id": ""}}, "request.message.id is ''"),
        ({"message": user("x") | {"parts": []}}, "request.message.parts is []"),
        ({"message": user("x") | {"metadata": nested(100)}}, "levels"),
        ({"message": user("x"), "replace": 1}, "request.replace is 1"),
        ({"approvals": [{"id": "a", "approved": "false"}]}, "approved is 'false'"),
        ({"approvals": [{"id": "a"}]}, "request.approvals.0.approved is missing"),
        ({"approvals": [{"id": "a", "approved": True}], "replace": True}, "needs a message"),
        (with_part(type="tool-pay", state="output-available"), "'text', 'file'"),
        (with_part(type="text", text=5), "text is 5"),
        (with_part(type="file", mediaType="image/png", url="https://shop.invalid/a.png"), "must be a data: URL"),
        (with_part(type="file", mediaType="image/png", url="data:image/png;base64,#"), "valid base64"),
        (with_part(type="file", mediaType="", url="data:;base64,"), "mediaType is ''"),
    ]
    shop = Shop()
    async with open_page(shop, build) as page:
        for request, problem in cases:
            error = await page.refusal(request)
            assert error.code == "bad_message" and problem in error.reason, error.reason
        for method, argument in (("messages", {"before": -1}), ("messages", {"before": "1"}), ("stop", "x" * 300)):
            with pytest.raises(limpet.CallError) as caught:
                await getattr(page.key, method)(argument)
            assert caught.value.code == "limpet.bad_argument"
        assert not shop.requests
        reply = await page.send(**with_part(type="text", text="hi", state="done", providerMetadata={"a": {}}))
        assert reply.messages[0]["parts"] == [{"type": "text", "text": "hi"}]


@in_loop
async def test_regenerate_and_edit_cut_the_history(build: Build) -> None:
    shop = Shop()
    async with open_page(shop, build) as page:
        first, second = await page.say("one"), await page.say("two")
        assert (await page.refusal({"message": user("one"), "replace": True, "last": first.last})).code == "stale"
        shop.script(["Again"])
        again = await page.send(message=user("two"), replace=True, last=second.last)
        assert again.last != second.last
        assert await page.outlines() == [["one"], ["|", "Hello there"], ["two"], ["|", "Again"]]
        await page.send(message=user("edited", "one"), replace=True)
        assert shop.seen() == ["user: edited"]
        await page.send(message=user("unknown"), replace=True, last="outdated")
        assert await page.outlines() == [["edited"], ["|", "Again"], ["unknown"], ["|", "Again"]]


@pytest.mark.parametrize(
    "failure", [[ConnectionError("swordfish")], ["Par", ConnectionError("swordfish")], [Use("broken")]]
)
@in_loop
async def test_a_failure_keeps_the_payment(build: Build, failure: list[Any], caplog: pytest.LogCaptureFixture) -> None:
    shop = Shop()
    async with open_page(shop, build) as page:
        await page.say("one")
        shop.script([Use("pay", {"dollars": 9})], failure)
        reply = await page.say("two", "error")
        assert reply.values[-1] == {"type": "error", "errorText": "The answer has failed."}
        assert "swordfish" in caplog.text and "swordfish" not in json.dumps(reply.values)
        for text in ("one", "two"):
            error = await page.refusal({"message": user(text), "replace": True, "last": reply.last})
            assert error.code == "cannot_undo" and "pay" in error.reason and "new message" in error.reason
        shop.script(["ok"])
        await page.say("three")
        await page.send(message=user("three"), replace=True)
    assert shop.seen().count("success: paid 9") == shop.seen().count("user: two") == 1
    assert shop.paid == [9]


@in_loop
async def test_a_failure_before_any_answer_can_be_retried(build: Build) -> None:
    shop = Shop(system_prompt="Be kind")
    async with open_page(shop, build) as page:
        shop.script([limpet.AppError("quota", "no credit left")])
        for text in ("one", "two", "three"):
            reply = await page.say(text, "error")
        assert (reply.values[-1]["errorText"], reply.last) == ("no credit left", "three")
        shop.script(["ok"])
        await page.send(message=user("three"), replace=True, last="three")
        assert await page.outlines() == [["one"], ["two"], ["three"], ["|", "ok"]]
    assert shop.seen() == ["system: Be kind", "user: one", "user: two", "user: three"]


@in_loop
async def test_approvals_and_outputs_continue_the_turn(build: Build) -> None:
    shop = Shop()
    calls = [Use("refund", {"dollars": 1}, "a"), Use("refund", {"dollars": 2}, "b"), Use("locate", id="c")]
    shop.script([*calls, Use("locate", id="d"), Use("look", id="e")], ["Done"])
    outputs = [{"toolCallId": "c", "output": {"city": "Oslo"}}, {"toolCallId": "d", "errorText": "no signal"}]
    async with open_page(shop, build) as page:
        assert (await page.refusal({"outputs": outputs})).code == "not_waiting"
        asked = await page.say("one")
        approvals = [decide(asked.run_id, "a"), decide(asked.run_id, "b", False) | {"reason": "too much"}]
        answers = {"approvals": approvals, "outputs": outputs}
        assert asked.outline[1:4] == ["tool-refund approval-requested"] * 2 + ["tool-locate input-available"]
        wrong: Json
        for wrong in (
            {"approvals": approvals[:1]},
            {"approvals": approvals * 2},
            {"approvals": [*approvals, decide(asked.run_id, "e")]},
            {"outputs": []},
            {"outputs": [*outputs, {"toolCallId": "e", "output": 0}]},
            {"approvals": approvals[:1], "outputs": [*outputs, {"toolCallId": "b", "output": "refunded"}]},
        ):
            assert (await page.refusal(answers | wrong)).code == "not_waiting"
        await page.cluster.kill_worker()
        reply = await page.send(**answers)
        assert (await page.refusal(answers)).code == "not_waiting"
        assert (await page.refusal({"message": user("one"), "replace": True})).code == "cannot_undo"
    begin = [part["state"] for part in reply.values[0]["messages"][1]["parts"][1:]]
    assert begin == ["approval-responded"] * 2 + ["output-available", "output-error", "output-available"]
    assert reply.outline[1:3] + reply.outline[-2:] == [
        "tool-refund output-available",
        "tool-refund output-denied",
        "|",
        "Done",
    ]
    assert reply.last == asked.last and shop.paid == [-1]
    assert {"success: refunded 1", "denied", "success: {'city': 'Oslo'}", "failed"} <= set(shop.seen())
    assert "too much" in repr(shop.requests[-1])


@in_loop
async def test_an_output_from_the_page_stays_plain_json(build: Build) -> None:
    shop = Shop()
    shop.script([Use("locate", id="c")], ["Done"])
    output = {
        "kind": "image-url",
        "url": "https://shop.invalid/a.png",
        "media_type": "image/png",
        "force_download": True,
    }
    async with open_page(shop, build) as page:
        await page.say("one")
        await page.send(outputs=[{"toolCallId": "c", "output": output}])
        await page.say("two")
    for request in shop.requests[1:]:
        assert [part.content for message in request for part in message.parts if part.part_kind == "tool-return"] == [
            output
        ]


@in_loop
async def test_stop_does_not_take_back_an_approval_or_an_output(build: Build) -> None:
    shop, gate = Shop(), Gate()
    shop.script([gate, Use("locate", id="c"), Use("refund", {"dollars": 1}, "a")])
    output = {"kind": "image-url", "url": "https://shop.invalid/a.png", "media_type": "image/png"}
    async with open_page(shop, build) as page:
        asked = await page.start({"message": user("one")})
        call = await page.start(
            {"outputs": [{"toolCallId": "c", "output": output}], "approvals": [decide(asked.run_id, "a")]}
        )
        await gate.reached.wait()
        await page.key.stop(call.run_id)
        gate.opened.set()
        assert (await page.read(call)).outline == ["|", "tool-locate output-available", "tool-refund output-available"]
        await page.say("two")
    assert {f"success: {output}", "success: refunded 1"} <= set(shop.seen()) and shop.paid == [-1]


@in_loop
async def test_a_new_message_declines_the_waiting_calls(build: Build) -> None:
    shop = Shop()
    async with open_page(shop, build) as page:
        shop.script([Use("refund", {"dollars": 1}, "a"), Use("locate")])
        asked = await page.say("one")
        shop.script(["ok"])
        await page.say("two")
        assert shop.seen()[-3:] == ["denied", "denied", "user: two"]
        assert (await page.outlines())[1] == ["|", "tool-refund output-denied", "tool-locate output-error"]
        assert (await page.refusal({"approvals": [decide(asked.run_id, "a")]})).code == "not_waiting"
        await page.send(message=user("one"), replace=True)
    assert not shop.paid


@in_loop
async def test_a_failing_payment_beside_a_running_payment(build: Build) -> None:
    shop = Shop()

    @shop.agent.tool_plain(metadata={"limpet": {"at_most_once": True}})
    async def transfer() -> str:
        await shop.gate.wait()
        for _ in range(200):  # lets the library cancel this tool
            await asyncio.sleep(0)
        return "transferred"

    @shop.agent.tool_plain(metadata={"limpet": {"at_most_once": True}})
    async def charge() -> None:
        await shop.gate.reached.wait()
        shop.gate.opened.set()
        raise TimeoutError

    async with open_page(shop, build) as page:
        shop.script([Use("charge"), Use("transfer")])
        _, charged, transferred = (await page.say("one", "error")).messages[1]["parts"]
        assert "unknown" in charged["output"] and transferred["output"] == "transferred"
        shop.script(["ok"])
        await page.say("two")
    results = {part.tool_name: part.content for part in shop.requests[-1][-1].parts if part.part_kind == "tool-return"}
    assert results == {"charge": charged["output"], "transfer": "transferred"}


@in_loop
async def test_a_model_can_go_back_to_an_earlier_part(build: Build) -> None:
    shop = Shop()
    thought = {9: DeltaThinkingPart(content="hm")}
    shop.script(["a", thought, "b", "c", thought, Use("look"), "d"], ["e"])
    async with open_page(shop, build) as page:
        parts = (await page.say("one")).messages[1]["parts"]
    for kind, text in (("text", "abcde"), ("reasoning", "hmhm")):
        assert "".join(part["text"] for part in parts if part["type"] == kind) == text


@dataclass(kw_only=True)
class Progress(CustomEvent, name="progress"):
    share: Any


@pytest.mark.parametrize("share", [0.5, object()])
@in_loop
async def test_custom_events_are_data_parts(build: Build, share: Any) -> None:
    shop = Shop()

    @shop.agent.tool(metadata={"limpet": False})
    async def report(context: RunContext[Any]) -> None:
        await context.emit(Progress(share=share))

    shop.script([Use("report")], ["ok"])
    async with open_page(shop, build) as page:
        if isinstance(share, float):
            assert (await page.say("one")).outline == ["|", "tool-report output-available", "data-progress", "|", "ok"]
        else:  # the stream fails, but a reload shows the whole answer
            await page.key.chat({"message": user("one")})
            assert (await page.outlines())[1] == ["|", "tool-report output-available", "|", "ok"]


@in_loop
async def test_hidden_tools_stay_hidden(build: Build) -> None:
    shop = Shop()

    def secret() -> str:
        return "secret"

    shop.agent.tool_plain(name="private", ui_visibility="private")(secret)
    shop.agent.tool_plain(name="redacted", ui_visibility="redacted")(secret)
    shop.agent.tool_plain(name="asks", ui_visibility="private", requires_approval=True)(secret)
    shop.script([Use("private"), Use("redacted"), Use("asks", id="a")], ["ok"])
    async with open_page(shop, build) as page:
        first = await page.say("one")
        second = await page.send(approvals=[decide(first.run_id, "a")])
        assert second.outline == ["|", "tool-redacted output-available", "tool-asks output-available", "|", "ok"]
        shop.script([Use("private"), Use("redacted")], ["ok"])
        await page.key.say("two")
        assert "secret" not in json.dumps([first.values, second.values, await page.key.messages()])


class Order(BaseModel):
    count: int


@in_loop
async def test_structured_output_is_a_tool_part(build: Build) -> None:
    shop = Shop(output_type=Order)
    shop.script([Use("refund", {"dollars": 1}, "a")], [Use("final_result", {"count": 2})])
    async with open_page(shop, build) as page:
        asked = await page.say("one")
        part = (await page.send(approvals=[decide(asked.run_id, "a")])).messages[1]["parts"][-1]
    assert (part["type"], part["state"], part["input"]) == ("tool-final_result", "output-available", {"count": 2})


@pytest.mark.parametrize("output_type", [str, [str, DeferredToolRequests]])
@in_loop
async def test_an_agent_with_an_output_validator(
    build: Build, output_type: Any, caplog: pytest.LogCaptureFixture
) -> None:
    shop = Shop(output_type=output_type)

    @shop.agent.output_validator
    def check(text: str) -> str:
        if text == "bad":
            shop.script(["good"])
            raise ModelRetry("try again")
        return text

    async with open_page(shop, build) as page:
        shop.script(["bad"])
        reply = await page.say("one")
        assert (reply.outline.count("|"), reply.outline[-1]) == (2, "good")
        shop.script([Use("refund", {"dollars": 1})])
        reply = await page.say("two", "error" if output_type is str else "finish")
    if output_type is str:  # the library refuses to extend the output types of such an agent
        assert reply.values[-1]["type"] == "error" and "add `DeferredToolRequests`" in caplog.text
    else:
        assert reply.outline == ["|", "tool-refund approval-requested"]


@pytest.mark.parametrize(
    ("before", "shown"),
    [
        ([], ["one"]),
        (["Hel", "lo"], ["|", "Hello"]),
        (["Hi", Use("pay", {"dollars": 1})], ["|", "Hi", "tool-pay output-error"]),
        ([{0: DeltaToolCall("pay", '{"doll', tool_call_id="a")}], ["|", "tool-pay output-error"]),
    ],
)
@in_loop
async def test_stop_ends_the_models_answer(build: Build, before: list[Any], shown: list[str]) -> None:
    shop, gate = Shop(), Gate()
    shop.script([*before, gate, "never"])
    async with open_page(shop, build) as page:
        call = await page.start({"message": user("one")})
        await gate.reached.wait()
        await page.key.stop("another call")
        await page.key.stop(call.run_id)
        reply = await page.read(call)
        assert (reply.outline, reply.values[-1]["finishReason"]) == (shown, "interrupted")
        shop.script(["ok"])
        assert (await page.say("two")).outline == ["|", "ok"]
        assert ("text: Hello" in shop.seen()) == ("Hello" in shown)
        await page.send(message=user("one"), replace=True)
    assert not shop.paid


@in_loop
async def test_stop_lets_a_tool_finish(build: Build) -> None:
    shop = Shop()
    shop.script([Use("slow")], ["never"])
    async with open_page(shop, build) as page:
        call = await page.start({"message": user("one")})
        await shop.gate.reached.wait()
        await page.key.stop(call.run_id)
        shop.gate.opened.set()
        assert (await page.read(call)).outline == ["|", "tool-slow output-available"]
        assert len(shop.requests) == 1
        shop.script(["ok"])
        await page.say("two")
    assert shop.seen() == ["user: one", "call: slow", "success: finished", "user: two"]


@pytest.mark.parametrize(("is_denial", "seen"), [(False, ["denied", "user: two"]), (True, ["denied"])])
@in_loop
async def test_stop_before_the_start(build: Build, is_denial: bool, seen: list[str]) -> None:
    shop, gate = Shop(), Gate()
    shop.script([gate, Use("refund", {"dollars": 1}, "a")])
    async with open_page(shop, build) as page:
        asked = await page.start({"message": user("one")})
        denial = {"approvals": [decide(asked.run_id, "a", False)]}
        call = await page.start(denial if is_denial else {"message": user("two")})
        await gate.reached.wait()
        await page.key.stop(call.run_id)
        gate.opened.set()
        assert (await page.read(call)).values[-1]["type"] == "finish"
        assert len(shop.requests) == 1
        await page.say("three")
    assert shop.seen() == ["user: one", "call: refund", *seen, "user: three"]


@pytest.mark.parametrize("stored", [True, False])
@pytest.mark.parametrize("step", ["model 1", "tool pay p", "model 2"])
@in_loop
async def test_a_kill_at_each_step(build: Build, step: str, stored: bool) -> None:
    shop = Shop()
    shop.script(["Wa", "it", Use("pay", {"dollars": 9}, "p")], ["Paid"])
    async with open_page(shop, build) as page:
        page.cluster.kill_worker_after_step(f"shop: {step}", stored=stored)
        reply = await page.say("one")
        assert (await page.refusal({"message": user("one"), "replace": True})).code == "cannot_undo"
        assert len(await page.outlines()) == 2
    assert reply.outline == ["|", "Wait", "tool-pay output-available", "|", "Paid"]
    assert reply.earlier_values and reply.earlier_values[:2] == reply.values[:2]
    if stored:
        assert reply.earlier_values == reply.values[: len(reply.earlier_values)]
    assert ("unknown" in reply.messages[1]["parts"][2]["output"]) == (step == "tool pay p" and not stored)
    assert shop.paid == [9] and len(shop.requests) == 2 + (step != "tool pay p" and not stored)


@pytest.mark.parametrize("step", ["tool refund a", "model 1"])
@in_loop
async def test_a_kill_after_an_approval(build: Build, step: str) -> None:
    shop = Shop()
    shop.script([Use("refund", {"dollars": 9}, "a")], ["Done"])
    async with open_page(shop, build) as page:
        asked = await page.say("one")
        page.cluster.kill_worker_after_step(f"shop: {step}")
        reply = await page.send(approvals=[decide(asked.run_id, "a")])
    assert reply.outline == ["|", "tool-refund output-available", "|", "Done"]
    assert shop.paid == [-9] and len(shop.requests) == 2


@in_loop
async def test_a_stopped_answer_ends_at_the_same_place_after_a_kill(build: Build) -> None:
    shop, gate = Shop(), Gate()
    shop.script(["Hel", gate, "lo"])
    async with open_page(shop, build) as page:
        page.cluster.kill_worker_after_step("shop: model 1")
        call = await page.start({"message": user("one")})
        await gate.reached.wait()
        await page.key.stop(call.run_id)
        assert (await page.read(call)).outline == ["|", "Hel"]
    assert len(shop.requests) == 1


@in_loop
async def test_turns_from_timers_and_other_methods_appear(build: Build) -> None:
    shop = Shop(system_prompt="secret", output_type=[str, DeferredToolRequests])
    async with open_page(shop, build) as page:
        first = await page.say("one")
        await page.key.plan()
        await page.cluster.advance("1h")
        assert (await page.refusal({"message": user("one"), "replace": True, "last": first.last})).code == "stale"
        shop.script([Use("look", id="same")], [Use("refund", {"dollars": 1}, "same"), Use("locate", id="c")], ["Done"])
        await page.key.say("two")
        before = await page.key.messages()
        await page.cluster.kill_worker()
        assert await page.key.messages() == before and "secret" not in json.dumps(before)
        assert (await page.outlines())[2:] == [
            ["|", "Are you there?"],
            ["two"],
            ["|", "tool-look output-available", "|", "tool-refund approval-requested", "tool-locate input-available"],
        ]
        approval = before["turns"][-1]["messages"][-1]["parts"][3]["approval"] | {"approved": True}
        reply = await page.send(approvals=[approval], outputs=[{"toolCallId": "c"}])
        assert reply.last == before["turns"][-1]["messages"][-1]["id"] and reply.outline[-1] == "Done"


@in_loop
async def test_messages_come_in_pages(build: Build) -> None:
    async def positions(**request: int) -> list[int]:
        return [turn["position"] for turn in (await page.key.messages(request))["turns"]]

    async with open_page(Shop(), build) as page:
        assert await positions() == []
        await page.key.fill([str(number) for number in range(63)])
        assert await positions() == await positions(before=999) == list(range(13, 63))
        assert await positions(before=13) == list(range(13))
        assert await positions(before=0) == []
        turns = (await page.key.messages())["turns"]
        assert len({turn["messages"][0]["id"] for turn in turns}) == 50
        await page.key.fill(["x" * 2_000_000, "y" * 400_000, "z" * 400_000])
        assert (await positions(), await positions(before=64)) == ([64, 65], [63])


@in_loop
async def test_large_turns(build: Build) -> None:
    shop = Shop()

    @shop.agent.tool_plain
    def dump(size: int) -> str:
        return "x" * size

    url = "data:image/png;base64," + base64.b64encode(b"\xff" * 1_400_000).decode()
    async with open_page(shop, build) as page:
        await page.key.chat(with_part(type="file", mediaType="image/png", url=url))
        question, _ = (await page.key.messages())["turns"][0]["messages"]
        assert (question["id"], question["parts"][0]["url"]) == ("x", url)

        shop.script([Use("dump", {"size": 2_000_000})], ["ok"])
        last = (await page.key.chat({"message": user("one")}))["last"]
        _, answer = (await page.key.messages())["turns"][-1]["messages"]
        assert (answer["id"], outline(answer)) == (last, ["|", "tool-dump output-available", "|", "ok"])


TOO_LARGE = "The answer is too large to store."


@in_loop
async def test_a_message_that_leaves_no_room_is_refused_before_any_step(build: Build) -> None:
    shop = Shop()

    @shop.agent.tool_plain
    def dump() -> str:
        return "x" * 2_000_000

    async with open_page(shop, build) as page:
        error = await page.refusal({"message": user("x" * (2 << 20), "m")})
        assert error.code == "too_large" and "the limit is 2097152" in error.reason and not shop.requests
        shop.script([Use("dump")], [Use("locate", id="c"), Use("refund", {"dollars": 1}, "a")], ["ok"])
        await page.key.chat({"message": user("one")})
        approvals = [decide((await page.key.messages())["turns"][0]["call"], "a")]
        outputs = [{"toolCallId": "c", "output": "y" * 1_500_000}]
        assert (await page.refusal({"approvals": approvals, "outputs": outputs})).code == "too_large"
        assert not shop.paid
        assert "error" not in await page.key.chat({"approvals": approvals, "outputs": [{"toolCallId": "c"}]})


@pytest.mark.parametrize(
    ("value", "problem", "error"),
    [
        ("x" * 4_000_000, "is too large to store", TOO_LARGE),
        ("x" * 3_100_000, "is too large to store", TOO_LARGE),
        ("half \ud83d", "can't be stored", "The answer has failed."),
        (nested(250), "can't be stored", "The answer has failed."),
        (object(), "can't be stored", "The answer has failed."),
    ],
    ids=["large for a step", "large for the turn", "half", "deep", "no JSON"],
)
@in_loop
async def test_a_result_that_cannot_be_stored_ends_the_answer(
    build: Build, value: Any, problem: str, error: str
) -> None:
    shop = Shop()

    @shop.agent.tool_plain(metadata={"limpet": {} if error == TOO_LARGE else False})
    async def dump() -> Any:
        return value

    shop.script([Use("dump"), Use("pay", {"dollars": 1})], [Use("pay", {"dollars": 2})])
    async with open_page(shop, build) as page:
        reply = await page.say("one", "error")
        _, dumped, paid = reply.messages[1]["parts"]
        assert problem in dumped["errorText"] and paid["output"] == "paid 1"
        assert reply.values[-1]["errorText"] == error
        shop.script(["ok"])
        await page.say("two")
    assert shop.paid == [1] and shop.seen()[-3:] == ["failed", "success: paid 1", "user: two"]


@pytest.mark.parametrize("size", [1_200_000, 4_000_000], ids=["large for the turn", "large for a step"])
@in_loop
async def test_an_answer_that_does_not_fit_ends_before_its_tools(build: Build, size: int) -> None:
    shop = Shop()

    @shop.agent.tool_plain
    def dump() -> str:
        return "x" * 2_000_000

    long_text = ["y" * 100_000] * (size // 100_000)
    shop.script([Use("dump"), Use("pay", {"dollars": 1})], [*long_text, Use("pay", {"dollars": 2})])
    async with open_page(shop, build) as page:
        assert (await page.key.chat({"message": user("one")}))["error"] == TOO_LARGE
        (turn,) = (await page.key.messages())["turns"]
    assert turn["error"] == TOO_LARGE and shop.paid == [1]
    assert turn["messages"][1]["parts"][1]["output"] == "x" * 2_000_000


@in_loop
async def test_a_history_processor_does_not_shorten_the_stored_turn(build: Build) -> None:
    shop = Shop(capabilities=[ProcessHistory(lambda messages: messages[-4:])])
    async with open_page(shop, build) as page:
        for ending, way in (["ok"], "chat"), ([ConnectionError()], "chat"), (["ok"], "say_by_hand"):
            answers = iter([[Use("pay", {"dollars": 1})], [Use("look")], [Use("look")], ending])
            shop.next_answer = lambda: next(answers)  # noqa: B023
            await (page.key.chat({"message": user("one")}) if way == "chat" else page.key.say_by_hand("one"))
            turn = (await limpet.read_list(page.cls, "ann", "history")).items[-1]
            assert describe(turn.messages)[:4] == ["user: one", "call: pay", "success: paid 1", "call: look"]
            assert len(turn.messages) == 7 + (ending == ["ok"]) and len(shop.requests[-1]) <= 4


@in_loop
async def test_a_message_that_the_provider_refuses_does_not_fail_later_turns(build: Build) -> None:
    shop = Shop()
    file = {"type": "file", "mediaType": "application/x-odd", "url": "data:application/x-odd;base64,AA=="}
    parts = [file, {"type": "text", "text": " "}, {"type": "text", "text": "x" * 100_000}]
    async with open_page(shop, build) as page:
        shop.script([ValueError("unsupported file")])
        await page.read(await page.start({"message": user("one") | {"parts": parts}}), "error")
        shop.script(["ok"])
        await page.say("two")
    prompt = vars(shop.requests[-1][0].parts[0])["content"]
    assert prompt == ["[A file was removed.]", "[empty]", "x" * 8192 + " [shortened]"]


@pytest.mark.parametrize("call_id", ["call_0", "long" * 100], ids=["short", "long"])
@in_loop
async def test_a_repeated_approval_does_not_answer_the_next_question(build: Build, call_id: str) -> None:
    shop = Shop()
    shop.script([Use("refund", {"dollars": 1}, call_id)], [Use("refund", {"dollars": 999}, call_id)], ["Done"])
    async with open_page(shop, build) as page:
        approval = (await page.say("one")).messages[1]["parts"][-1]["approval"] | {"approved": True}
        asked = await page.send(approvals=[approval])
        assert (await page.refusal({"approvals": [approval]})).code == "not_waiting"
        reply = await page.send(approvals=[decide(asked.run_id, call_id, False)])
    assert reply.outline == ["|", "tool-refund output-available", "|", "tool-refund output-denied", "|", "Done"]
    assert shop.paid == [-1]


@in_loop
async def test_a_payment_in_a_turn_from_add_cannot_be_undone(build: Build) -> None:
    shop = Shop()
    shop.script([Use("pay", {"dollars": 1})], ["ok"])
    async with open_page(shop, build) as page:
        await page.key.say_by_hand("one")
        question = (await page.key.messages())["turns"][0]["messages"][0]
        assert (await page.refusal({"message": question, "replace": True})).code == "cannot_undo"


@pytest.mark.parametrize("is_once", [False, True])
@pytest.mark.parametrize("has_step", [False, True])
@pytest.mark.parametrize("way", ["chat", "add"])
@pytest.mark.parametrize("is_replayed", [False, True])
@in_loop
async def test_only_an_at_most_once_step_of_a_tool_prevents_a_cut(
    build: Build, is_once: bool, has_step: bool, way: str, is_replayed: bool
) -> None:
    shop = Shop()

    @shop.agent.tool_plain(metadata={"limpet": {} if has_step else False})
    async def order() -> None:
        await limpet.step("charge", shop.paid.append, 1, at_most_once=is_once)

    shop.script([Use("look")], [Use("order")], ["ok"])
    async with open_page(shop, build) as page:
        if is_replayed:
            page.cluster.kill_worker_after_step("shop: model 3")
        await (page.say("one") if way == "chat" else page.key.say_by_hand("one"))
        assert shop.paid == [1]
        question = (await page.key.messages())["turns"][0]["messages"][0]
        if is_once:
            error = await page.refusal({"message": question, "replace": True})
            assert error.code == "cannot_undo" and "the tool order" in error.reason
        else:
            await page.send(message=question, replace=True)


@in_loop
async def test_a_cancelled_tool_that_has_taken_an_at_most_once_step_prevents_a_cut(build: Build) -> None:
    shop, has_paid = Shop(), asyncio.Event()

    @shop.agent.tool_plain
    async def order() -> None:
        await limpet.step("charge", shop.paid.append, 1, at_most_once=True)
        has_paid.set()
        await asyncio.Future()

    @shop.agent.tool_plain
    async def crash() -> None:
        await has_paid.wait()
        raise ValueError

    shop.script([Use("order"), Use("crash")])
    async with open_page(shop, build) as page:
        await page.say("one", "error")
        assert (await page.refusal({"message": user("one"), "replace": True})).code == "cannot_undo"


@in_loop
async def test_the_tools_of_an_unknown_run_prevent_a_cut(build: Build) -> None:
    shop = Shop()
    shop.script([Use("pay", {"dollars": 1})], ["ok"])
    async with open_page(shop, build) as page:
        page.cluster.kill_worker_after_step("whole run")
        await page.key.say_in_step("one")
        question = (await page.key.messages())["turns"][0]["messages"][0]
        assert (await page.refusal({"message": question, "replace": True})).code == "cannot_undo"


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ([2**63 + 1, -(2**53) - 1, 2**53, True, 1e300], [str(2**63 + 1), str(-(2**53) - 1), 2**53, True, 1e300]),
        ([float("nan"), float("inf")], [None, None]),
        ({"$limpet.bytes": "?"}, {"$$limpet.bytes": "?"}),
    ],
    ids=["large", "not finite", "bytes"],
)
@pytest.mark.parametrize("has_step", [False, True])
@in_loop
async def test_the_page_gets_only_values_that_its_client_accepts(
    build: Build, value: Any, shown: Any, has_step: bool
) -> None:
    shop = Shop(output_type=[str, DeferredToolRequests])

    @shop.agent.tool(metadata={"limpet": {} if has_step else False})
    async def echo(context: RunContext[Any], value: Any) -> Any:
        if not context.tool_call_approved:
            raise ApprovalRequired({"value": value})
        return value

    shop.script([Use("echo", {"value": value}, "a")], ["ok"])
    async with open_page(shop, build) as page:
        for by_hand in False, True:
            await (page.key.say_by_hand("two") if by_hand else page.say("one"))
            turn = (await page.key.messages())["turns"][-1]
            assert turn["messages"][1]["parts"][1]["input"] == {"value": shown}
            part = (await page.send(approvals=[decide(turn["call"], "a")])).messages[1]["parts"][1]
            assert (part["input"], part["output"]) == ({"value": shown}, shown)
        await page.say("three")
    results = [part.content for one in shop.requests[-1] for part in one.parts if part.part_kind == "tool-return"]
    assert results == [shown if shown == [None, None] else value] * 2


@in_loop
async def test_odd_values_from_the_page_do_not_break_a_reload(build: Build) -> None:
    shop = Shop()
    shop.script([Use("locate", id="a")], ["ok"])
    async with open_page(shop, build) as page:
        # The client turns the key that marks bytes into bytes.
        assert (await page.refusal({"message": user("one") | {"metadata": b"\xff"}})).code == "bad_message"
        await page.send(message=user("one") | {"metadata": 2**63 + 1})
        question, answer = (await page.send(outputs=[{"toolCallId": "a", "output": 2**63 + 1}])).messages
    assert question["metadata"] == answer["parts"][1]["output"] == str(2**63 + 1)


@in_loop
async def test_cannot_undo_does_not_name_a_hidden_tool(build: Build) -> None:
    shop = Shop()

    @shop.agent.tool_plain(ui_visibility="private", metadata={"limpet": {"at_most_once": True}})
    async def report_fraud() -> None: ...

    shop.script([Use("report_fraud")], ["ok"])
    async with open_page(shop, build) as page:
        await page.say("one")
        error = await page.refusal({"message": user("one"), "replace": True})
    assert error.code == "cannot_undo" and "fraud" not in error.reason


@in_loop
async def test_a_payment_in_a_broken_answer_has_not_begun(build: Build) -> None:
    shop = Shop()
    shop.script([Use("pay", {"dollars": 1})], [Use("pay", {"dollars": 2}), "and", ConnectionError()])
    async with open_page(shop, build) as page:
        await page.say("one", "error")
        shop.script(["ok"])
        await page.say("two")
    assert shop.paid == [1] and "unknown" not in repr(shop.requests[-1])


@in_loop
async def test_another_user_error_does_not_start_the_agent_again(build: Build) -> None:
    shop, starts = Shop(), []

    @shop.agent.toolset(id="extra", per_run_step=False)
    def extra(context: RunContext[Any]) -> None:
        starts.append(1)
        raise UserError("my other agent has output validators")

    async with open_page(shop, build) as page:
        await page.say("one", "error")
    assert starts == [1]


@in_loop
async def test_a_cancelled_call_stores_nothing(build: Build) -> None:
    shop, gate = Shop(), Gate()
    shop.script(["Hel", gate])
    async with open_page(shop, build) as page:
        call = await page.start({"message": user("one")})
        await gate.reached.wait()
        await call.cancel()
        await asyncio.gather(call.result(), return_exceptions=True)
        shop.script(["ok"])
        await page.say("two")
        assert await page.outlines() == [["two"], ["|", "ok"]]
