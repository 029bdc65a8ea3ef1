"""Takes a step for each operation that Pydantic AI declares: tool calls, lists of tools, and those of capabilities."""

import asyncio
import contextlib
import copy
import dataclasses
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, Literal

import anyio
from pydantic_ai import RunContext, ToolDefinition
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    CapabilityOperationId,
    DurableOperation,
    DurableOperationBackend,
    JournalOperationNamer,
    ToolsetCallToolId,
    ToolsetGetInstructionsId,
    ToolsetGetToolsId,
    ToolsetValidateToolArgumentsId,
    durable_unit_scope,
    record_durable_unit,
)
from pydantic_ai.exceptions import UserError
from pydantic_ai.toolsets import ToolsetTool
from pydantic_ai.usage import RunUsage

from limpet._errors import STATE_LIMIT, Refusal, StateError, StepInterrupted
from limpet._instances._step_api import step_id
from limpet._task import current_scope
from limpet.pydantic_ai._failures import AgentStepError, dump_error, load_error, log_original
from limpet.pydantic_ai._json import MAX_STEP_BYTES, Json, escape, measure_json, unescape
from limpet.pydantic_ai._run import Run
from limpet.pydantic_ai._turn import RESULT_TOO_LARGE, answer_too_large

Options = Mapping[str, bool]
Operation = DurableOperation[Any, Any, Any]
FindRun = Callable[[RunContext[Any]], Run | None]


def read_options(tool: ToolDefinition) -> Options | Literal[False]:
    """Returns the tool's metadata for Limpet. False means that the tool takes no step."""
    metadata = tool.metadata or {}
    tables = [metadata, *(value for value in metadata.values() if isinstance(value, Mapping))]
    if "limpet" not in metadata and any("at_most_once" in table for table in tables):
        raise UserError(
            f'the metadata of the tool {tool.name!r} has "at_most_once" outside of the key "limpet", so the tool could '
            'run twice: write metadata={"limpet": {"at_most_once": True}}'
        )
    match metadata.get("limpet", {}):
        case False:
            return False
        case {"at_most_once": bool(is_once), **others} if not others:
            return {"at_most_once": is_once}
        case {**others} if not others:
            return {}
        case options:
            raise UserError(
                f'the metadata "limpet" of the tool {tool.name!r} is {options!r}: '
                'must be {"at_most_once": True}, or False for a tool without a step'
            )


class StepBackend(DurableOperationBackend[Options]):
    """The base for callbacks would hide an operation's parameters, which have the ID of the tool call."""

    def __init__(self, find_run: FindRun) -> None:
        self.find_run = find_run
        self.validations: dict[str, Operation] = {}  # of dynamic toolsets, by their IDs

    def bind(self, operation: Operation) -> "_BoundOperation":
        match operation.operation_id:
            case ToolsetValidateToolArgumentsId(toolset_kind="dynamic", toolset_id=toolset):
                self.validations[toolset] = operation
        return _BoundOperation(operation, self)

    def config_for_tool(self, operation: Operation, *, tool: object | None, tool_name: str) -> Options | Literal[False]:
        return read_options(tool.tool_def) if isinstance(tool, ToolsetTool) else {}

    def registrations(self) -> Sequence[Callable[..., object]]:
        return ()


@dataclasses.dataclass
class _BoundOperation:
    operation: Operation
    backend: StepBackend

    async def __call__(self, params: Any, *, config: object | None = None) -> Any:
        operation = self.operation
        ctx: RunContext[Any] = params.ctx if hasattr(params, "ctx") else params.run_context
        if (run := self.backend.find_run(ctx)) is None:
            return await operation.handler(params)
        is_tool = isinstance(operation.operation_id, ToolsetCallToolId)
        is_once = is_tool and isinstance(config, Mapping) and bool(config.get("at_most_once"))
        name = run.name_step(self._describe(params, ctx))
        own_id = ""  # stays empty if an earlier attempt has run the step

        async def execute() -> Any:
            nonlocal own_id
            own_id, own_params, scope = step_id(), params, current_scope()
            assert scope
            if is_once and (refusal := await self._check_arguments(params)):
                return escape({"value": operation.result_codec.dump(refusal), "is_refused": True})
            outcome: Json = {}
            original: Exception | None = None
            if is_tool:  # with a copy, the usage of a sub-agent can be told from the usage of parallel tools
                before, usage = copy.copy(ctx.usage), copy.copy(ctx.usage)
                own_params = dataclasses.replace(params, ctx=dataclasses.replace(ctx, usage=usage))
            try:
                with durable_unit_scope(), run.watch_steps(params.name, scope) if is_tool else contextlib.nullcontext():
                    outcome["value"] = operation.result_codec.dump(await operation.handler(own_params))
            except Exception as error:
                original, outcome["error"] = error, dump_error(error)
            if is_tool and measure_json(escape(outcome)) > MAX_STEP_BYTES:
                outcome = {"value": {"kind": "tool_failed", "message": RESULT_TOO_LARGE}, "is_too_large": True}
            if is_once and (failure := _describe_retry(outcome.get("value", {}))):
                outcome["value"] |= _report_unknown(run, params.name, own_id, f"has failed ({failure:.2000})")
            if is_tool and scope.at_most_once_steps:
                outcome["has_once_steps"] = True
            if is_tool and usage != before:
                outcome["usage"] = JSON_CODEC.dump(RunUsage, usage - before)
            if original and not is_once:
                raise AgentStepError(outcome["error"]["reason"], outcome) from original
            if original:
                log_original(name, original)
            return escape(outcome)

        run.unhandled_requests.clear()  # a hook has answered in the place of the model
        run.unhandled_operations.add(name)
        if is_once:
            run.control.begun.append(params.name)
        outcome: Json
        try:
            step = run.call.step(name, execute, at_most_once=is_once)
            outcome = unescape(await (_protect(run, step) if is_once else step))
        except AgentStepError as failure:
            outcome = failure.read_outcome()
        except StepInterrupted as interruption:
            outcome = {"value": _report_unknown(run, params.name, interruption.step_id, "was interrupted")}
        except Refusal:
            raise
        except StateError as error:
            if is_tool and error.code != STATE_LIMIT:
                advice = 'A tool that changes the state needs metadata={"limpet": False}'
                raise StateError(f"{error}. {advice}", error.code) from error
            if not (is_once and own_id and error.code == STATE_LIMIT):
                raise
            # A later attempt finds the step interrupted, so this attempt must take the same path.
            outcome = {"value": _report_unknown(run, params.name, own_id, "was interrupted", f" ({error})")}
        record_durable_unit(executed=bool(own_id))
        if "has_once_steps" in outcome and not own_id:
            run.control.begun.append(params.name)
        if "usage" in outcome:
            ctx.usage.incr(JSON_CODEC.load(RunUsage, outcome["usage"]))
        if "error" in outcome:
            raise load_error(outcome["error"])
        if "is_too_large" in outcome:
            run.control.fail(answer_too_large())
        if is_once and ("is_refused" in outcome or outcome["value"]["kind"] == "approval_required"):
            run.control.begun.remove(params.name)
        return operation.result_codec.load(outcome["value"])

    async def _check_arguments(self, params: Any) -> Any:
        """Returns the error about invalid arguments, if there is one.

        A dynamic toolset checks them only in the tool call, where their error would look like the tool's own error.
        """
        match self.operation.operation_id:
            case ToolsetCallToolId(toolset_kind="dynamic", toolset_id=toolset):
                # After valid arguments, the library raises an error if the tool has no `args_validator`.
                with durable_unit_scope(), contextlib.suppress(Exception):
                    result = await self.backend.validations[toolset].handler(params)
                    return result if result.kind == "validation_error" else None
        return None

    def _describe(self, params: Any, ctx: RunContext[Any]) -> str:
        match self.operation.operation_id:
            case ToolsetCallToolId():
                subject = f"tool {params.name}"
            case ToolsetValidateToolArgumentsId():
                subject = f"validate {params.name}"
            case ToolsetGetToolsId(toolset_id=toolset):
                subject = f"list tools of {toolset}"
            case ToolsetGetInstructionsId(toolset_id=toolset):
                subject = f"get instructions of {toolset}"
            case CapabilityOperationId(capability_id=capability, operation=method):
                subject = f"{capability}.{method}"
            case other:
                subject = JournalOperationNamer("").operation_name(other).lstrip("_")
        return f"{subject} {ctx.tool_call_id}" if ctx.tool_call_id else subject


async def _protect(run: Run, step: Coroutine[Any, Any, Json]) -> Json:
    """Lets only the end of the attempt cancel a step. Pydantic AI cancels all tools of an answer if one tool fails."""
    task = asyncio.create_task(step)
    run.protected.add(task)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        with anyio.CancelScope(shield=True):
            while not task.done():
                if run.is_attempt_over:
                    task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.wait([task])
        if not task.cancelled():
            task.exception()  # otherwise, asyncio logs it
        raise
    finally:
        run.protected.remove(task)


def _describe_retry(result: Json) -> str | None:
    """Describes an error after which the model would be told to call the tool again.

    The tool may have paid, because Pydantic AI also raises `ModelRetry` for a timeout and for a lost MCP connection.
    """
    match result:
        case {"kind": "model_retry", "message": message}:
            return f"ModelRetry: {message}"
        case {"kind": "validation_error", "title": title}:
            return f"ValidationError for {title}"
    return None


def _report_unknown(run: Run, tool: str, step: str, reason: str, log_detail: str = "") -> Json:
    """Logs an at-most-once tool whose outcome is unknown, and returns the result for the model."""
    run.warn(
        f"the tool {tool!r} {reason}{log_detail}, in call {run.call.id}, and doesn't run again: "
        f"check whether its step with the ID {step} took effect"
    )
    result = (
        f"The outcome is unknown: this tool call {reason}, and may or may not have taken effect. "
        f"Do not repeat the call. Tell the user that it must be checked, with the step ID {step}."
    )
    return {"kind": "tool_return", "result": result}
