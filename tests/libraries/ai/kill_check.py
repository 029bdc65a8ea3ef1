"""The records of kill_trial.py, and their check.

Each request to the model has a number. It appears in all words of the answer ("r7w0") and in the order that each tool
call names ("r7o0"), so each text, stored step and payment can be traced to one request.
"""

import itertools
import re
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from fake_providers import Line

SILENT_WAYS = {"run", "generateText", "agent.generate"}  # these ways stream nothing


@dataclass
class ToolCall:
    id: str
    name: str
    order: str


@dataclass
class Request:
    """A request that the model has received, and its answer."""

    number: int
    prompt: str  # the user's latest message, which identifies the turn
    position: int  # the number of answers since the prompt
    worker: str
    transcript: list[Line]  # the request's messages, with parallel results in the order of their IDs
    text: str
    tool_calls: list[ToolCall]
    provider: str = "chat"
    is_answered: bool = False  # whether the model has sent its whole answer before the worker was killed


@dataclass
class BankRequest:
    number: int  # the bank answers "receipt NUMBER"
    order: str
    reference: str
    is_paid: bool  # false if the bank has recognized the reference as an idempotency key


@dataclass
class Call:
    run_id: str
    streamed: str = ""  # by the last attempt
    has_gap: bool = False  # whether the cluster has reported lost chunks of the last attempt
    text: str | None = None  # the final answer in the result, if the result has one
    error: str = ""
    steps: list[dict[str, Any]] = field(default_factory=list)  # from `limpet run steps`
    code: str = ""  # of the error
    interruption: str = ""  # "stop" or "cancel", which may have come too late
    is_stopped: bool = False
    is_repeat: bool = False  # whether an earlier call has sent the same decision
    has_ended: bool = False


@dataclass
class Turn:
    """A prompt, with one call for the prompt and one for each approval."""

    prompt: str
    way: str
    approves: bool
    calls: list[Call] = field(default_factory=list)
    kills: int = 0  # of a worker that has sent a request for this turn, while a call was unfinished

    @property
    def is_interrupted(self) -> bool:
        return any(call.interruption for call in self.calls)


@dataclass
class Conversation:
    key: str
    turns: list[Turn] = field(default_factory=list)
    counter: int = 0  # in the key's state
    messages: list[dict[str, Any]] = field(default_factory=list)  # from the method `messages`


@dataclass
class Records:
    conversations: list[Conversation] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    bank: list[BankRequest] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)  # of histories, by the providers


def stored_numbers(call: Call) -> list[int]:
    """Returns the requests whose answers the cluster has stored. No tool's result contains a word or an order."""
    found = (re.findall(r"r(\d+)[wo]\d", step["result"]) for step in call.steps if step["status"] == "DONE")
    return sorted(max(map(int, numbers)) for numbers in found if numbers)


class Check:
    """Check finds the problems in the records. Each problem begins with its kind."""

    def __init__(self, records: Records) -> None:
        self.records = records
        self.problems = [f"refused: {refusal}" for refusal in records.refusals]
        self.counts = Counter(f"requests to {request.provider}" for request in records.requests)
        self.request_by_number = {request.number: request for request in records.requests}
        for conversation in records.conversations:
            self.check_conversation(conversation)

    def stored_answers(self, *calls: Call) -> list[Request]:
        return [self.request_by_number[number] for call in calls for number in stored_numbers(call)]

    def check_conversation(self, conversation: Conversation) -> None:
        prompts = {turn.prompt for turn in conversation.turns}
        requests = [request for request in self.records.requests if request.prompt in prompts]
        results = dict(requests[-1].transcript) if requests else {}  # the model's last view of all tool calls
        transcript: list[Line] = []
        counter = 0
        for turn in conversation.turns:
            self.counts[f"turns with {turn.way}"] += 1
            self.counts[f"turns with {turn.way} that lost a worker"] += turn.kills > 0
            own_requests = [request for request in requests if request.prompt == turn.prompt]
            answers = self.stored_answers(*turn.calls)
            self.check_payments(turn, own_requests, answers)
            for call in turn.calls:
                self.check_call(turn, call)
            if turn.is_interrupted:
                lines = lines_of_turn(requests[-1].transcript, turn.prompt)
                counter = self.check_interrupted(turn, own_requests, lines, counter)
                transcript += lines
                continue
            self.check_requests(turn, own_requests, answers)
            transcript.append(("user", turn.prompt))
            for answer in answers:
                # The requests of lost attempts too must contain exactly the history that was stored in the end.
                for request in own_requests:
                    if request.position == answer.position and request.transcript != transcript:
                        difference = first_difference(request.transcript, transcript)
                        self.problems.append(f"history: request {request.number} of {turn.prompt} has {difference}")
                transcript.append(("assistant", answer.text))
                for tool_call in answer.tool_calls:
                    counter += tool_call.name == "count"
                    transcript.append((tool_call.id, results.get(tool_call.id, "")))
                    self.check_result(turn, tool_call, results.get(tool_call.id, ""), counter)
        if conversation.counter != counter:
            self.problems.append(f"state: {conversation.key} has counted {conversation.counter}, and not {counter}")
        self.check_messages(conversation, transcript)

    def check_interrupted(self, turn: Turn, requests: list[Request], lines: list[Line], counter: int) -> int:
        """Compares the bank's records with the lines that later requests have for the turn. Returns the counter."""
        results = dict(lines)
        # Only a `Chat` keeps a turn whose first call was cancelled.
        is_kept = turn.way == "Chat.chat" or not turn.calls[0].error
        for tool_call in (tool_call for request in requests for tool_call in request.tool_calls):
            received = [entry for entry in self.records.bank if entry.order == tool_call.order]
            result = results.get(tool_call.id, "")
            if tool_call.name == "count" and result.startswith("count"):
                counter += 1
                is_true = result == f"count {counter}"
            elif result.startswith("receipt"):
                is_true = bool(received) and result == f"receipt {received[-1].number}"
            else:
                is_true = not (received and is_kept and tool_call.name in ("pay", "refund")) or "unknown" in result
            if received and tool_call.name == "refund":
                is_true &= turn.approves
                self.counts[f"interrupted refunds with {'a receipt' if 'receipt' in result else 'no receipt'}"] += 1
            if not is_true:
                self.problems.append(
                    f"tool: {tool_call.id} of {turn.prompt} reports {result!r}, and the bank has {received}"
                )
        return counter

    def check_requests(self, turn: Turn, requests: list[Request], answers: list[Request]) -> None:
        is_complete = bool(answers) and not answers[-1].tool_calls
        if not is_complete or [answer.position for answer in answers] != list(range(len(answers))):
            stored = [(answer.number, answer.position) for answer in answers]
            self.problems.append(f"steps: {turn.prompt} has stored the requests and positions {stored}")
        for request in requests:
            if request in answers:
                self.counts["requests stored"] += 1
                if later := [
                    r.number for r in requests if r.position == request.position and r.number > request.number
                ]:
                    self.problems.append(
                        f"repeated: {turn.prompt} has sent the stored request {request.number} as {later}"
                    )
            else:
                self.counts["requests answered but not stored" if request.is_answered else "requests cut off"] += 1

    def check_payments(self, turn: Turn, requests: list[Request], answers: list[Request]) -> None:
        """A payment counts as a second one also if it follows another answer to the same request of the same call."""
        payments: Counter[tuple[int, str]] = Counter()
        for request in requests:
            for tool_call in request.tool_calls:
                received = [entry for entry in self.records.bank if entry.order == tool_call.order]
                place = request.number if turn.is_interrupted else request.position
                payments[place, tool_call.name] += sum(entry.is_paid for entry in received)
                self.counts["repeats that the bank recognized"] += sum(not entry.is_paid for entry in received)
                if received and request not in answers:
                    self.problems.append(f"unstored: {turn.prompt} has run {tool_call.id}, whose answer isn't stored")
        self.counts["payments"] += payments.total()
        self.problems += [
            f"twice: {turn.prompt} has paid {n} times with {name}" for (_, name), n in payments.items() if n > 1
        ]

    def check_call(self, turn: Turn, call: Call) -> None:
        answers = self.stored_answers(call)
        self.counts["repeated decisions"] += call.is_repeat
        self.counts["stopped answers"] += call.is_stopped
        if call.is_repeat and call.code == "not_waiting":
            self.counts["repeated decisions that were refused"] += 1
            return
        if call.interruption == "cancel" and call.code == "limpet.cancelled":
            self.counts["cancelled calls"] += 1
            return
        if call.is_repeat and not turn.calls[turn.calls.index(call) - 1].error:
            self.problems.append(f"twice: {turn.prompt} has accepted a decision again (run {call.run_id})")
        if call.error:
            self.problems.append(f"failed: {turn.prompt} (run {call.run_id}): {call.error}")
            return
        text = "" if turn.way in SILENT_WAYS else "".join(answer.text for answer in answers)
        if call.has_gap:
            self.counts["streams that lost chunks with a leader"] += 1
        elif call.streamed != text and not call.is_stopped:
            self.problems.append(f"stream: {turn.prompt} has streamed {call.streamed!r}, and stored {text!r}")
        if call.text is not None and answers and call.text != answers[-1].text:
            self.problems.append(f"result: {turn.prompt} has returned {call.text!r}, and stored {answers[-1].text!r}")
        if unused := [step["text"] for step in call.steps if step.get("is_unused")]:
            self.problems.append(f"steps: the last attempt of {turn.prompt} hasn't asked for {unused}")

    def check_result(self, turn: Turn, tool_call: ToolCall, result: str, counter: int) -> None:
        """Compares the result that the model got with the bank's records."""
        received = [entry for entry in self.records.bank if entry.order == tool_call.order]
        if tool_call.name == "count":
            outcome, is_true = "counted", result == f"count {counter}"
        elif tool_call.name == "refund" and not turn.approves:
            outcome, is_true = "declined", bool(result) and "receipt" not in result and not received
        elif "unknown" in result:
            outcome = "unknown outcome, paid" if received else "unknown outcome, not paid"
            steps = [step for call in turn.calls for step in call.steps]
            ids = [step["step_id"] for step in steps if step["status"] == "INTERRUPTED" and step["step_id"] in result]
            is_true = bool(ids) and tool_call.name != "transfer" and all(entry.reference in ids for entry in received)
        else:
            # An older receipt would mean that the tool has run again after its step was stored.
            outcome, is_true = "paid", bool(received) and result == f"receipt {received[-1].number}"
        self.counts[f"tool {tool_call.name}: {outcome}"] += 1
        if not is_true:
            self.problems.append(
                f"tool: {tool_call.id} of {turn.prompt} reports {result!r}, and the bank has {received}"
            )

    def check_messages(self, conversation: Conversation, transcript: list[Line]) -> None:
        """A page must show the same texts and tool results as the model got."""
        texts, outputs = "", {}
        for message in conversation.messages:
            for part in message["parts"]:
                if part["type"] == "text":
                    texts += part["text"]
                elif "toolCallId" in part:
                    outputs[part["toolCallId"]] = part.get("output") or part.get("errorText") or part["state"]
        expected = "".join(text for role, text in transcript if role in ("user", "assistant"))
        if texts != expected:
            self.problems.append(f"page: {conversation.key} shows {texts!r}, and has stored {expected!r}")
        prompts = {turn.prompt for turn in conversation.turns if turn.is_interrupted}
        interrupted_ids = {call.id for one in self.records.requests if one.prompt in prompts for call in one.tool_calls}
        results = {role: text for role, text in transcript if role not in ("user", "assistant")}
        for id in sorted(results.keys() | outputs.keys()):
            shown, result = outputs.get(id, ""), results.get(id, "")
            is_declined = shown == "output-denied" and result and "receipt" not in result
            is_unknown = "unknown" in shown and shown in result  # The AI SDK wraps an error's text for the model.
            # A page also shows the tool calls of a stopped answer, and has its own texts for tools that haven't run.
            is_unpaid = id in interrupted_ids and not any(word in shown + result for word in ("receipt", "unknown"))
            if shown != result and not is_declined and not is_unknown and not is_unpaid:
                self.problems.append(f"page: {id} shows {shown!r}, and the model got {result!r}")


def lines_of_turn(transcript: list[Line], prompt: str) -> list[Line]:
    lines = list(itertools.dropwhile(lambda line: line != ("user", prompt), transcript))
    return lines[:1] + list(itertools.takewhile(lambda line: line[0] != "user", lines[1:]))


def first_difference(lines: list[Line], expected: list[Line]) -> str:
    pairs = zip([*lines, None], [*expected, None], strict=False)
    return next(f"{line} instead of {other}" for line, other in pairs if line != other)
