"""The wire formats of four APIs for models, and their rules for the history in a request.

The rules come from the comments in Pydantic AI's models, and from the providers' errors in public bug reports. Each
answer reasons first, and has its number in all its IDs and signatures.
"""

import base64
import itertools
import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

Json = dict[str, Any]
Line = tuple[str, str]  # a role or the ID of a tool call, and a text


class Refused(Exception):
    """The provider answers with the status 400."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Refused(problem)


@dataclass
class FakeAnswer:
    number: int
    words: list[str]
    calls: list[tuple[str, str, Json]] = field(default_factory=list)  # IDs, names and arguments
    thoughts: list[str] = field(default_factory=lambda: ["let me ", "think"])

    @property
    def text(self) -> str:
        return "".join(self.words)

    @property
    def thought(self) -> str:
        return "".join(self.thoughts)


def text_of(content: Any) -> str:
    return content if isinstance(content, str) else "".join(part.get("text", "") for part in content or [])


def halves(arguments: Json) -> list[str]:
    text = json.dumps(arguments)
    return [text[:4], text[4:]]


def tidy(lines: list[Line]) -> list[Line]:
    """Joins the pieces of each answer, and sorts the results of parallel tools, which can end in any order."""
    tidied: list[Line] = []
    for role, group in itertools.groupby(lines, lambda line: line[0] if line[0] in ("user", "assistant") else ""):
        pieces = list(group)
        if role == "assistant":
            tidied.append((role, "".join(text for _, text in pieces)))
        else:
            tidied += pieces if role else sorted(pieces)
    return tidied


class Provider:
    def read(self, request: Json) -> list[Line]:
        """Returns the history of a request, or raises `Refused`."""
        raise NotImplementedError

    def whole(self, answer: FakeAnswer) -> Json:
        raise NotImplementedError

    def events(self, answer: FakeAnswer) -> Iterator[Json]:
        raise NotImplementedError


class ChatCompletions(Provider):
    def read(self, request: Json) -> list[Line]:
        lines: list[Line] = []
        open_ids: list[str] = []
        for message in request["messages"]:
            if message["role"] == "tool":
                require(message["tool_call_id"] in open_ids, "a tool's result has no call")
                open_ids.remove(message["tool_call_id"])
            else:
                require(not open_ids, "a tool call has no result")
                open_ids = [call["id"] for call in message.get("tool_calls") or []]
            lines.append((message.get("tool_call_id", message["role"]), text_of(message.get("content"))))
        require(not open_ids, "a tool call has no result")
        return tidy(lines)

    def whole(self, answer: FakeAnswer) -> Json:
        message = {"role": "assistant", "content": answer.text or None, "tool_calls": self._calls(answer) or None}
        return self._completion(answer, "chat.completion", {"message": message}, is_last=True)

    def events(self, answer: FakeAnswer) -> Iterator[Json]:
        deltas: list[Json] = [{"role": "assistant", "content": word} for word in answer.words]
        for delta in [*deltas, *({"tool_calls": [call]} for call in self._calls(answer)), {}]:
            yield self._completion(answer, "chat.completion.chunk", {"delta": delta}, is_last=not delta)

    def _calls(self, answer: FakeAnswer) -> list[Json]:
        return [
            {"index": index, "id": id, "type": "function", "function": {"name": name, "arguments": json.dumps(args)}}
            for index, (id, name, args) in enumerate(answer.calls)
        ]

    def _completion(self, answer: FakeAnswer, kind: str, choice: Json, *, is_last: bool) -> Json:
        reason = "tool_calls" if answer.calls else "stop"
        choices = [{"index": 0, "finish_reason": reason if is_last else None, **choice}]
        return {"id": f"answer-{answer.number}", "object": kind, "created": 1, "model": "fake", "choices": choices}


class Responses(Provider):
    def __init__(self) -> None:
        self.stored: dict[str, Json] = {}  # the items of finished answers

    def read(self, request: Json) -> list[Line]:
        items = []
        for item in request["input"]:
            if "id" in item and "encrypted_content" not in item:
                require(item["id"] in self.stored, f"the item {item['id']} wasn't found")
            items.append(self.stored[item["id"]] if item.get("type") == "item_reference" else item)
        ids = [item.get("id", "") for item in items]
        # The AI SDK sends each function call without its item's ID, so the ID of the call must identify it too.
        by_call = {item["call_id"]: id for id, item in self.stored.items() if "call_id" in item}
        known_ids = [item.get("id") or by_call.get(item.get("call_id", ""), "") for item in items]
        lines: list[Line] = []
        for index, item in enumerate(items):
            if ids[index]:
                number = ids[index].split("_")[1]
                if item["type"] == "reasoning":
                    is_followed = any(one.split("_")[1:2] == [number] for one in known_ids[index + 1 : index + 2])
                    require(is_followed, f"the reasoning {ids[index]} lacks its following item")
                else:
                    require(f"rs_{number}" in ids[:index], f"the item {ids[index]} lacks its reasoning")
            if item.get("type") == "function_call_output":
                lines.append((item["call_id"], text_of(item["output"])))
            elif item.get("type") != "reasoning":
                lines.append((item.get("role", "assistant"), text_of(item.get("content"))))
        calls, results = (
            sorted(item["call_id"] for item in items if item.get("type") == kind)
            for kind in ("function_call", "function_call_output")
        )
        require(calls == results, "the tool calls don't match the results")
        return tidy(lines)

    def whole(self, answer: FakeAnswer) -> Json:
        items = self._items(answer)
        self.stored |= {item["id"]: item for item in items}
        usage = {"input_tokens": 5, "output_tokens": 2, "total_tokens": 7}
        details = {"input_tokens_details": {"cached_tokens": 0}, "output_tokens_details": {"reasoning_tokens": 1}}
        return self._head(answer) | {"status": "completed", "output": items, "usage": usage | details}

    def events(self, answer: FakeAnswer) -> Iterator[Json]:
        for number, (kind, event) in enumerate(self._events(answer)):
            yield {"type": f"response.{kind}", "sequence_number": number, **event}

    def _events(self, answer: FakeAnswer) -> Iterator[tuple[str, Json]]:
        yield "created", {"response": self._head(answer) | {"status": "in_progress", "output": []}}
        for index, item in enumerate(self._items(answer)):
            place = {"item_id": item["id"], "output_index": index}
            empty = {name: type(item[name])() for name in ("summary", "content", "arguments") if name in item}
            begun = {name: value for name, value in item.items() if name != "encrypted_content"}
            yield "output_item.added", {"output_index": index, "item": begun | empty}
            if item["type"] == "reasoning":
                place["summary_index"] = 0
                yield "reasoning_summary_part.added", place | {"part": {"type": "summary_text", "text": ""}}
                for thought in answer.thoughts:
                    yield "reasoning_summary_text.delta", place | {"delta": thought}
            elif item["type"] == "message":
                for word in answer.words:
                    yield "output_text.delta", place | {"content_index": 0, "delta": word, "logprobs": []}
            else:
                for half in halves(json.loads(item["arguments"])):
                    yield "function_call_arguments.delta", place | {"delta": half}
            yield "output_item.done", {"output_index": index, "item": item}
        yield "completed", {"response": self.whole(answer)}

    def _head(self, answer: FakeAnswer) -> Json:
        return {"id": f"resp_{answer.number}", "object": "response", "created_at": 1, "model": "gpt-5"}

    def _items(self, answer: FakeAnswer) -> list[Json]:
        number, done = answer.number, {"status": "completed"}
        summary = [{"type": "summary_text", "text": answer.thought}]
        items: list[Json] = [{"type": "reasoning", "id": f"rs_{number}", "summary": summary, "encrypted_content": "x"}]
        if answer.words:
            content = [{"type": "output_text", "text": answer.text, "annotations": []}]
            items.append({"type": "message", "id": f"msg_{number}", "role": "assistant", "content": content, **done})
        for index, (id, name, args) in enumerate(answer.calls):
            call = {"call_id": id, "name": name, "arguments": json.dumps(args)}
            items.append({"type": "function_call", "id": f"fc_{number}_{index}", **call, **done})
        return items


def sign(text: str) -> str:
    return base64.b64encode(f"signed {len(text)}".encode()).decode()


class Anthropic(Provider):
    def read(self, request: Json) -> list[Line]:
        lines: list[Line] = []
        ids: list[str] = []
        open_ids: list[str] = []
        has_thought = False
        for role, group in itertools.groupby(request["messages"], lambda message: message["role"]):
            blocks: list[Json] = []
            for message in group:
                content = message["content"]
                require(content, "a message is empty")
                blocks += [{"type": "text", "text": content}] if isinstance(content, str) else content
                require(blocks[-1]["type"] != "thinking", "a message ends with thinking")
            results = [block.get("tool_use_id", "") for block in blocks[: len(open_ids)]]
            require(sorted(results) == sorted(open_ids), "a tool call isn't followed by its result")
            require(sum(block["type"] == "tool_result" for block in blocks) == len(open_ids), "a result has no call")
            open_ids = [block["id"] for block in blocks if block["type"] == "tool_use"]
            ids += open_ids
            if role == "assistant":
                has_thought = blocks[0]["type"] == "thinking"
            for block in blocks:
                if block["type"] == "thinking":
                    require(block.get("signature") == sign(block["thinking"]), "the thinking has a wrong signature")
                elif block["type"] == "tool_result":
                    lines.append((block["tool_use_id"], text_of(block["content"])))
                else:
                    require(block.get("text", "a tool call").strip(), "a text is blank")
                    lines.append((role, block.get("text", "")))
        require(not open_ids and len(ids) == len(set(ids)), "a tool call has no result, or the ID of another call")
        require(lines[-1][0] == "user" or has_thought, "the tool calls before the last results lack their thinking")
        return tidy(lines)

    def whole(self, answer: FakeAnswer) -> Json:
        blocks: list[Json] = [{"type": "thinking", "thinking": answer.thought, "signature": sign(answer.thought)}]
        blocks += [{"type": "text", "text": answer.text}] * bool(answer.words)
        blocks += [{"type": "tool_use", "id": id, "name": name, "input": args} for id, name, args in answer.calls]
        head = {"type": "message", "id": f"msg_{answer.number}", "role": "assistant", "model": "claude-sonnet-4-5"}
        end = {"stop_reason": "tool_use" if answer.calls else "end_turn", "stop_sequence": None}
        return head | end | {"content": blocks, "usage": {"input_tokens": 5, "output_tokens": 2}}

    def events(self, answer: FakeAnswer) -> Iterator[Json]:
        message = self.whole(answer)
        yield {"type": "message_start", "message": message | {"content": [], "stop_reason": None}}
        for index, block in enumerate(message["content"]):
            empty = {name: type(block[name])() for name in ("thinking", "signature", "text", "input") if name in block}
            yield {"type": "content_block_start", "index": index, "content_block": block | empty}
            if block["type"] == "thinking":
                deltas = [{"type": "thinking_delta", "thinking": thought} for thought in answer.thoughts]
                deltas.append({"type": "signature_delta", "signature": block["signature"]})
            elif block["type"] == "text":
                deltas = [{"type": "text_delta", "text": word} for word in answer.words]
            else:
                deltas = [{"type": "input_json_delta", "partial_json": half} for half in halves(block["input"])]
            yield from ({"type": "content_block_delta", "index": index, "delta": delta} for delta in deltas)
            yield {"type": "content_block_stop", "index": index}
        end = {"stop_reason": message["stop_reason"], "stop_sequence": None}
        yield {"type": "message_delta", "delta": end, "usage": {"output_tokens": 2}}
        yield {"type": "message_stop"}


class Gemini(Provider):
    def read(self, request: Json) -> list[Line]:
        lines: list[Line] = []
        open_calls: list[Json] = []
        is_signed, earlier_role = True, ""
        for content in request["contents"]:
            role, parts = "assistant" if content["role"] == "model" else "user", content.get("parts")
            require(parts, "a content has no parts")
            results = [part["functionResponse"] for part in parts if "functionResponse" in part]
            names = [sorted(one["name"] for one in group) for group in (results, open_calls)]
            require(names[0] == names[1], "the function calls don't match the responses of the next content")
            for result in results:
                call = next(call for call in open_calls if call["name"] == result["name"])
                value = next(value for name, value in result["response"].items() if name != "name")
                lines.append((result.get("id") or call["id"], str(value)))
            calls = [part for part in parts if "functionCall" in part]
            if calls:
                require(earlier_role == "user", "a function call doesn't follow a user's content")
                is_signed &= bool(calls[0].get("thoughtSignature"))
            open_calls, earlier_role = [part["functionCall"] for part in calls], role
            for part in parts:
                require(part.get("text") != "" or part.get("thoughtSignature"), "a text is empty")
                if "functionResponse" not in part and not part.get("thought"):
                    lines.append((role, part.get("text", "")))
                    is_signed |= role == "user"  # only the current turn needs its signatures
        require(not open_calls, "a function call has no response")
        require(is_signed, "a function call lacks its signature")
        return tidy(lines)

    def whole(self, answer: FakeAnswer) -> Json:
        parts = [{"text": answer.thought, "thought": True}, *[{"text": answer.text}] * bool(answer.words)]
        return self._chunk(answer, parts + self._calls(answer), is_last=True)

    def events(self, answer: FakeAnswer) -> Iterator[Json]:
        parts: list[Json] = [{"text": thought, "thought": True} for thought in answer.thoughts]
        for part in [*parts, *({"text": word} for word in answer.words), *self._calls(answer)]:
            yield self._chunk(answer, [part], is_last=False)
        yield self._chunk(answer, [], is_last=True)

    def _calls(self, answer: FakeAnswer) -> list[Json]:
        calls: list[Json] = [
            {"functionCall": {"id": id, "name": name, "args": args}} for id, name, args in answer.calls
        ]
        for first in calls[:1]:
            first["thoughtSignature"] = sign(answer.thought)
        return calls

    def _chunk(self, answer: FakeAnswer, parts: list[Json], *, is_last: bool) -> Json:
        candidate = {"content": {"role": "model", "parts": parts}, **({"finishReason": "STOP"} if is_last else {})}
        usage = {"promptTokenCount": 5, "candidatesTokenCount": 2, "totalTokenCount": 7}
        head = {"responseId": f"answer-{answer.number}", "modelVersion": "gemini-3-pro-preview"}
        return {"candidates": [candidate], "usageMetadata": usage, **head}


class Providers:
    NAMES = ("chat", "responses", "anthropic", "gemini")

    def __init__(self) -> None:
        self._by_name = dict(zip(self.NAMES, [ChatCompletions(), Responses(), Anthropic(), Gemini()], strict=True))

    def find(self, path: str) -> tuple[str, Provider]:
        markers = ("/chat/completions", "/responses", "/messages", "/models/")
        name = next(name for name, marker in zip(self.NAMES, markers, strict=True) if marker in path)
        return name, self._by_name[name]


def is_stream(path: str, request: Json) -> bool:
    return bool(request.get("stream")) or ":streamGenerateContent" in path


def encode_event(event: Json) -> bytes:
    name = f"event: {event['type']}\n" if "type" in event else ""
    return f"{name}data: {json.dumps(event)}\n\n".encode()
