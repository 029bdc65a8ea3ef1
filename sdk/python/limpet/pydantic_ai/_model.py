"""Makes each request to a model a yielding step.

The model of Pydantic AI's base class passes a stream on only after its end, so `StepModel` takes its place. The items
of a request are, in this order:

    {"run": ...}                                   see `Run.describe`
    {"head": response, "output": ...}              only in a stream, when it has opened
    events                                         only in a stream; see `_events`
    {"value": ...}, {"stopped": response or null} or {"error": ...}
"""

import asyncio
import contextlib
import dataclasses
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextvars import ContextVar
from datetime import datetime
from typing import Any, NoReturn

from pydantic_ai import RunContext
from pydantic_ai.durable_exec import JSON_CODEC, durable_unit_scope, record_durable_unit
from pydantic_ai.messages import (
    BaseToolCallPart,
    ModelMessage,
    ModelResponse,
    ModelResponseStreamEvent,
    NativeToolReturnPart,
    PartDeltaEvent,
    PartStartEvent,
    ThinkingPartDelta,
    ToolCallPartDelta,
)
from pydantic_ai.models import Model, ModelRequestContext, ModelRequestParameters, StreamedResponse
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.settings import ModelSettings
from pydantic_ai.usage import RequestUsage

from limpet._threads import finish
from limpet.pydantic_ai._events import EventReader, EventWriter, dump_response, load_response
from limpet.pydantic_ai._failures import AgentStepError, dump_error, load_error, log_original
from limpet.pydantic_ai._json import MAX_STEP_BYTES, Json, escape, measure_json, unescape
from limpet.pydantic_ai._run import Run
from limpet.pydantic_ai._turn import answer_too_large

Emit = Callable[[Json | str], None]
# Sends a request, passes the items of its stream to the argument, and returns the JSON of its result.
Send = Callable[[Emit], Awaitable[Any]]

# The stored errors of a call have little room for items, so an error after a long stream becomes the step's value.
_MAX_BYTES_BEFORE_ERROR = 256 << 10

# The model that answers sets these parameters, and they decide which part of a stream is the run's output.
_OUTPUT_FIELDS = "output_mode", "allow_text_output", "allow_image_output"

# The run whose request the current task sends. Wrappers of other capabilities can lie between two of its models.
_sending: ContextVar[Run | None] = ContextVar("limpet_sending", default=None)


def find_step_model(model: Model) -> "StepModel | None":
    while isinstance(model, WrapperModel) and not isinstance(model, StepModel):
        model = model.wrapped
    return model if isinstance(model, StepModel) else None


class StepModel(WrapperModel):
    def __init__(self, wrapped: Model, run: Run, ctx: RunContext[Any]) -> None:
        super().__init__(wrapped)
        self.run, self.ctx = run, ctx

    async def request(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
    ) -> ModelResponse:
        arguments = messages, model_settings, model_request_parameters
        response: ModelResponse = await self._take(None, ModelResponse, lambda: self.wrapped.request(*arguments))
        return response

    async def count_tokens(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
    ) -> RequestUsage:
        arguments = messages, model_settings, model_request_parameters
        usage: RequestUsage = await self._take(
            "count tokens", RequestUsage, lambda: self.wrapped.count_tokens(*arguments)
        )
        return usage

    async def compact_messages(
        self, request_context: ModelRequestContext, *, instructions: str | None = None
    ) -> ModelResponse:
        response: ModelResponse = await self._take(
            "compact messages",
            ModelResponse,
            lambda: self.wrapped.compact_messages(request_context, instructions=instructions),
        )
        return response

    async def cancel_suspended_response(self, response: ModelResponse) -> None:
        """Keeps the provider's job after the end of an attempt, because the next attempt continues it."""
        if not self.run.is_attempt_over:
            await self.wrapped.cancel_suspended_response(response)

    async def _take(self, subject: str | None, result_type: type, request: Callable[[], Awaitable[Any]]) -> Any:
        if _sending.get() is self.run:
            return await request()

        async def send(_: Emit) -> Any:
            return JSON_CODEC.dump(result_type, await request())

        async with _Request(self, subject, send) as step:
            while await step.next_item() is not None:
                pass
        if "stopped" in step.outcome:
            await self.end_run()
        return JSON_CODEC.load(result_type, step.outcome["value"])

    @contextlib.asynccontextmanager
    async def request_stream(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
        run_context: RunContext[Any] | None = None,
    ) -> AsyncGenerator[StreamedResponse]:
        arguments = messages, model_settings, model_request_parameters, run_context
        if _sending.get() is self.run:
            async with self.wrapped.request_stream(*arguments) as inner:
                yield inner
            return
        writer, source = EventWriter(), None

        async def send(emit: Emit) -> Json:
            nonlocal source
            async with self.wrapped.request_stream(*arguments) as source:
                head = dump_response(dataclasses.replace(source.get(), parts=[]))
                output = {name: getattr(source.model_request_parameters, name) for name in _OUTPUT_FIELDS}
                emit({"head": head, "output": output})
                async for event in source:
                    if (item := writer.write(event)) is not None:
                        emit(item)
            return writer.write_response(source.get())

        def write_partial() -> Json | None:
            return writer.write_response(_as_stopped(source.get())) if source else None

        async with _Request(self, None, send, write_partial) as step:
            if not isinstance(head := await step.next_item(), dict):
                if "stopped" in step.outcome:
                    await self.end_run()
                raise RuntimeError("an earlier attempt has sent this request without streaming: run the agent alike")
            parameters = dataclasses.replace(model_request_parameters, **head["output"])
            yield _StepStream(parameters, self, step, load_response(head["head"]))

    async def end_run(self) -> NoReturn:
        """Lets the run raise `RunCancelled`. Pydantic AI cancels the current task for that."""
        self.ctx.cancel()
        await asyncio.Future()
        raise AssertionError


def _as_stopped(response: ModelResponse) -> ModelResponse:
    """Removes the tool calls without a result, so that no later run executes them."""
    answered = {part.tool_call_id for part in response.parts if isinstance(part, NativeToolReturnPart)}
    parts = [one for one in response.parts if not isinstance(one, BaseToolCallPart) or one.tool_call_id in answered]
    return dataclasses.replace(response, parts=parts, state="interrupted")


class _Request:
    """The step of one request. Leaving the `async with` block early cancels it."""

    outcome: Json  # the last item, which is set only after the step is stored

    def __init__(
        self, model: StepModel, subject: str | None, send: Send, write_partial: Callable[[], Json | None] = lambda: None
    ) -> None:
        self._run, self._is_answer = model.run, subject is None
        self._name = self._run.name_step(subject) if subject else self._run.name_request()
        self._send, self._write_partial = send, write_partial
        self._items = self._run.call.yielding_step(self._name, self._produce, yields=Any)
        self._sender: asyncio.Task[Any] | None = None
        self.is_stopped = self._has_begun = self._has_run = self._has_outcome = False
        self.outcome = {}

    async def __aenter__(self) -> "_Request":
        self._run.unhandled_operations.clear()  # the model is about to see that a hook has handled their errors
        self._run.unhandled_requests.add(self._name)
        return self

    async def __aexit__(self, *_: object) -> None:
        """Cancels the step, unless the answer is complete or stopped. Then it waits until the step is stored."""
        if self.outcome or not self._has_begun:
            return
        is_ending = self._has_run and (self.is_stopped or self._has_outcome)
        with contextlib.suppress(TimeoutError, AgentStepError):
            async with asyncio.timeout(None if is_ending else 0):
                async for _item in self._items:
                    pass

    def stop(self) -> None:
        """Ends the request, and stores the answer so far."""
        self.is_stopped = True
        if self._sender:
            self._sender.cancel()

    async def next_item(self) -> Json | str | None:
        """Returns the head or an event, or None after the step is stored. It raises the error of the request."""
        if self.outcome:
            return None
        outcome: Json = {}
        self._has_begun = True
        try:
            async for stored in self._items:
                item: Json | str = unescape(stored)
                if isinstance(item, str) or not item.keys() & {"run", "value", "stopped", "error"}:
                    return item
                if "run" in item:
                    self._run.check_same(item["run"])
                else:
                    outcome = item
        except AgentStepError as failure:
            outcome = failure.read_outcome()
        self.outcome, self._run.is_replaying = outcome, not self._has_run
        record_durable_unit(executed=self._has_run)
        if "error" in outcome:
            raise load_error(outcome["error"])
        if self._is_answer:
            self._run.note_answer()
        return None

    async def _produce(self) -> AsyncIterator[Any]:
        """Sends the request in a task of its own, so that a stop can cancel the request without the step."""
        self._has_run = True
        yield {"run": self._run.describe()}
        queue: asyncio.Queue[Json | str | None] = asyncio.Queue()
        sender = self._sender = asyncio.create_task(self._send_in_task(queue.put_nowait))
        sender.add_done_callback(lambda _: queue.put_nowait(None))
        stop = asyncio.create_task(self._stop_when_asked())
        if self._run.is_stopped:
            self.stop()
        size = 0
        try:
            while (item := await queue.get()) is not None:
                if (size := size + measure_json(item := escape(item))) > MAX_STEP_BYTES:
                    break
                yield item
        finally:
            stop.cancel()
            if not sender.done():
                sender.cancel()
                await finish(asyncio.wait([sender]))
            error = None if sender.cancelled() else sender.exception()
        self._has_outcome = True
        outcome: Json = {}
        if not sender.cancelled() and not error:
            outcome = {"value": sender.result()}
        elif self.is_stopped and not self._run.is_attempt_over:
            outcome = {"stopped": self._write_partial()}
        elif isinstance(error, Exception):
            outcome = {"error": dump_error(error)}
            if size <= _MAX_BYTES_BEFORE_ERROR:
                raise AgentStepError(outcome["error"]["reason"], outcome) from error
            log_original(self._name, error)
        elif size <= MAX_STEP_BYTES:
            raise asyncio.CancelledError
        if size + measure_json(outcome := escape(outcome)) > MAX_STEP_BYTES:
            outcome = {"error": dump_error(answer_too_large())}
        yield outcome

    async def _send_in_task(self, emit: Emit) -> Any:
        _sending.set(self._run)
        with durable_unit_scope():
            return await self._send(emit)

    async def _stop_when_asked(self) -> None:
        await self._run.control.stopped.wait()
        self.stop()


@dataclasses.dataclass
class _StepStream(StreamedResponse):
    """The stream that the agent reads, in the first attempt and in later ones.

    `_get_event_iterator`, `_parts_manager` and `_usage` are the members that each model's stream must use.
    """

    model: StepModel
    step: _Request
    head: ModelResponse
    complete: ModelResponse | None = None

    def __post_init__(self) -> None:
        self.canonical_system, self.pricing_provider = self.head.canonical_system, self.head.pricing_provider

    async def _get_event_iterator(self) -> AsyncIterator[ModelResponseStreamEvent]:
        reader, parts = EventReader(), self._parts_manager
        indexes: dict[int, int] = {}  # the model's numbers have gaps for tool calls without a name
        while (item := await self.step.next_item()) is not None:
            if self.cancelled:
                if isinstance(item, dict):
                    reader.read(item)
                continue
            event = reader.read(item)
            if isinstance(event, PartStartEvent):
                start = parts.handle_part(vendor_part_id=event.index, part=event.part)
                assert isinstance(start, PartStartEvent)
                indexes[event.index] = start.index
                yield start
                continue
            # apply_event copies the whole part for these two kinds, which is slow in a long answer.
            index, delta = event.index, event.delta
            if isinstance(delta, ThinkingPartDelta) and not delta.signature_delta:
                list(parts.handle_thinking_delta(vendor_part_id=index, content=delta.content_delta))
            elif isinstance(delta, ToolCallPartDelta):
                parts.handle_tool_call_delta(
                    vendor_part_id=index,
                    tool_name=delta.tool_name_delta,
                    args=delta.args_delta,
                    tool_call_id=delta.tool_call_id,
                )
            else:
                parts.apply_event(event)
            yield PartDeltaEvent(index=indexes[index], delta=delta)
        outcome = self.step.outcome
        self.complete = reader.read_response(outcome.get("value") or outcome["stopped"])
        self._usage, self.state = self.complete.usage, self.complete.state
        if "stopped" in outcome and not self.cancelled:
            await self.model.end_run()

    def get(self) -> ModelResponse:
        if self.complete:
            return self.complete
        current = super().get()
        response = dataclasses.replace(self.head, parts=current.parts, state=current.state)
        return _as_stopped(response) if self.step.is_stopped else response

    async def close_stream(self) -> None:
        self.step.stop()

    @property
    def model_name(self) -> str:
        return self.head.model_name or ""

    @property
    def provider_name(self) -> str | None:
        return self.head.provider_name

    @property
    def provider_url(self) -> str | None:
        return self.head.provider_url

    @property
    def timestamp(self) -> datetime:
        return self.head.timestamp
