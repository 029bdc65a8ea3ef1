"""The capabilities `Durability`, which puts a run's model and tools into steps, and `StopOn`."""

import asyncio
import contextlib
import copy
import dataclasses
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any

from pydantic_ai import Agent, AgentRunResult, CancellationToken, RunContext, ToolDefinition
from pydantic_ai.agent import AbstractAgent, EventStreamHandler
from pydantic_ai.capabilities import (
    AbstractCapability,
    CapabilityOrdering,
    CombinedCapability,
    ProcessEventStream,
    WrapRunHandler,
)
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    conversation_id_from_run_id,
    replay_scope,
)
from pydantic_ai.exceptions import UserError
from pydantic_ai.messages import ModelResponse
from pydantic_ai.models import Model, ModelRequestContext
from pydantic_ai.toolsets import AbstractToolset, DynamicToolset, ExternalToolset, FunctionToolset

from limpet.pydantic_ai._model import StepModel, find_step_model
from limpet.pydantic_ai._operations import StepBackend, read_options
from limpet.pydantic_ai._run import Run, RunControl, find_scope, next_run_id

# Pydantic AI sets the variables of `wrap_run` again whenever it continues the run, in whichever task.
_current_run: ContextVar[Run | None] = ContextVar("limpet_agent_run", default=None)

_HAS_STEP = "limpet_step"  # in the metadata of the tools whose toolsets take steps
_POLL_SECONDS = 0.02


class Durability(BaseDurabilityCapability[Any]):
    """Makes each request to the model and each tool call a step: `Agent(model, capabilities=[Durability()])`.

    Streams stay live. A tool with `metadata={"limpet": {"at_most_once": True}}` never runs twice for a tool call, and
    a tool with `metadata={"limpet": False}` takes no step, so it can change the state. Where code can't take steps,
    such as outside of a method, the agent runs as without this capability.

    The names of the steps begin with `name`, or else with the agent's name. `models` is needed only if a capability
    with durable operations meets a model object other than the agent's own. `event_stream_handler` gets the live events
    of all runs. It runs in the method, so a later attempt gets the stored events again.
    """

    engine_spec = DurabilityEngineSpec(
        engine_name="Limpet",
        durable_unit_noun="step",
        durable_container_noun="call",
        codec=JSON_CODEC,
        tool_config_key="limpet",
    )

    def __init__(
        self,
        *,
        name: str | None = None,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[Any] | None = None,
    ) -> None:
        super().__init__(name=name, models=models)
        self._has_models = bool(models)
        self._handlers = [ProcessEventStream(event_stream_handler)] if event_stream_handler else []
        self._is_for_run = False
        self._run: Run | None = None  # set in the copy for a run that takes steps

    def for_agent(self, agent: AbstractAgent[Any, Any]) -> AbstractCapability[Any]:
        named = copy.copy(self)
        named.name = self.name or agent.name or "agent"
        return CombinedCapability([_Outermost(named.name), *self._handlers, super(Durability, named).for_agent(agent)])

    async def for_run(self, ctx: RunContext[Any]) -> AbstractCapability[Any]:
        own = copy.copy(self)
        own._is_for_run = True
        if scope := find_scope():
            own._run = Run(scope, self.name, ctx.prompt)
        return own

    @property
    def in_durable_context(self) -> bool:
        if self._is_for_run:
            return self._run is not None
        run = _current_run.get()
        return bool(run and run.is_active) or find_scope() is not None

    @property
    def has_resolve_model_id(self) -> bool:
        """With the base's True, each run would build the model from its name again, with new connections."""
        return self._has_models

    def get_durable_operation_backend(self) -> StepBackend:
        return StepBackend(self._find_run)

    def _find_run(self, ctx: RunContext[Any]) -> Run | None:
        durability = Durability.from_run_context(ctx)
        if durability and durability._is_for_run:
            return durability._run
        scope = find_scope()  # a capability uses a workspace while the run is being prepared
        return Run(scope, f"{self.name} setup", None) if scope else None

    def get_default_run_id(self) -> str | None:
        return next_run_id(scope, self.name) if (scope := find_scope()) else None

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return conversation_id_from_run_id(run_id) if find_scope() else None

    async def wrap_run(self, ctx: RunContext[Any], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        if (run := self._run) is None:
            return await handler()
        capabilities: list[AbstractCapability[Any]] = []
        if ctx.root_capability:  # during for_run, it lacks the capabilities of the run
            ctx.root_capability.apply(capabilities.append)
        run.set_control(next((one for one in capabilities if isinstance(one, RunControl)), run.control), ctx.run_id)
        run.tokens = [one.token for one in capabilities if isinstance(one, StopOn)]
        token = _current_run.set(run)
        try:
            with run, replay_scope():
                result = await super().wrap_run(ctx, handler=handler)
            if run.control.failure:
                raise run.control.failure
            return result
        except Exception:
            await run.forget_unhandled_errors()
            raise
        finally:
            _current_run.reset(token)

    async def before_run(self, ctx: RunContext[Any]) -> None:
        try:
            await super().before_run(ctx)
        except UserError:  # the base checks only for a token
            raise UserError(
                "in a method, a run can't have cancellation_token=token, because a later attempt wouldn't stop at the "
                "same place: pass capabilities=[limpet.pydantic_ai.StopOn(token)] instead, or use history.run"
            ) from None

    async def durable_sleep(self, seconds: float) -> None:
        """Waits before another try of a request, unless the run is stopped or an earlier attempt has waited here."""
        assert self._run
        if not self._run.is_replaying:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._run.control.stopped.wait()

    async def prepare_tools(self, ctx: RunContext[Any], tool_defs: list[ToolDefinition]) -> list[ToolDefinition]:
        return await super().prepare_tools(ctx, _mark_tools(ctx, tool_defs) if self._run else tool_defs)

    async def wrap_tool_execute(self, ctx: RunContext[Any], **arguments: Any) -> Any:
        if (run := self._run) is None:
            return await super().wrap_tool_execute(ctx, **arguments)
        tool: ToolDefinition = arguments["tool_def"]
        has_step = _HAS_STEP in (tool.metadata or {}) and read_options(tool) is not False
        try:
            with contextlib.nullcontext() if has_step else run.watch_steps(tool.name):
                return await super().wrap_tool_execute(ctx, **arguments)
        except Exception:
            # An error that ends the run would keep the result of a parallel payment out of the messages.
            await run.wait_for_protected()
            run.errors_at_failed_tool = run.list_errors()
            raise

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any] | None:
        """Also wraps the toolsets of a run and those of other classes, whose tools the base leaves without steps."""
        toolset = super().get_wrapper_toolset(toolset) or toolset
        if self._run is None:
            return toolset
        return _add_steps(toolset, self.name, "toolset")

    # Any hook can replace the model or send a request of its own, so each of these hooks wraps the model if necessary.

    async def wrap_model_request(
        self, ctx: RunContext[Any], *, request_context: ModelRequestContext, handler: Any
    ) -> ModelResponse:
        if self._run:
            self._run.errors_at_failed_tool = None
            if self._run.control.failure:
                raise self._run.control.failure
        response: ModelResponse = await handler(await self.prepare_model_request(ctx, request_context))
        return response

    async def before_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        return await self.prepare_model_request(ctx, request_context)

    async def prepare_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        if self._run:
            for tool in request_context.model_request_parameters.function_tools:
                _check_tool(tool)
        if self._run and not find_step_model(request_context.model):
            request_context.model = StepModel(request_context.model, self._run, ctx)
        return request_context


def _add_steps(toolset: AbstractToolset[Any], agent: str, label: str) -> AbstractToolset[Any]:
    """Wraps the toolsets that take no steps yet. `label` begins the IDs of toolsets that have no ID."""
    count = 0

    def wrap(leaf: AbstractToolset[Any]) -> AbstractToolset[Any]:
        nonlocal count
        if isinstance(leaf, ExternalToolset):
            return leaf
        count += 1
        known = leaf
        if not (isinstance(leaf, FunctionToolset | DynamicToolset) and leaf.id):
            known = DynamicToolset(lambda _: leaf, per_run_step=False, id=f"{label} {count}")
        # The base wraps only the toolsets with which an agent is built.
        owner = Agent("test", toolsets=[known], capabilities=[Durability(name=agent)], defer_model_check=True)
        durability = Durability.from_agent(owner)
        assert durability
        return (durability.get_wrapper_toolset(known) or known).prepared(_mark_tools)

    return toolset.visit_and_replace(wrap)


def _mark_tools(_: RunContext[Any], tools: list[ToolDefinition]) -> list[ToolDefinition]:
    return [dataclasses.replace(tool, metadata={**(tool.metadata or {}), _HAS_STEP: True}) for tool in tools]


def _check_tool(tool: ToolDefinition) -> None:
    """Refuses bad metadata before the model can call the tool."""
    if (read_options(tool) or {}).get("at_most_once") and _HAS_STEP not in (tool.metadata or {}):
        raise UserError(
            f"the tool {tool.name!r} has at_most_once, but it can't take a step, because a capability's wrapper "
            "adds it: put the tool into a FunctionToolset, and return that from the capability's get_toolset"
        )


@dataclasses.dataclass
class _Outermost(AbstractCapability[Any]):
    """Takes steps for the wrappers of other capabilities, which can add toolsets and send requests in their own way."""

    agent: str
    takes_steps: bool = False

    async def for_run(self, ctx: RunContext[Any]) -> AbstractCapability[Any]:
        return _Outermost(self.agent, takes_steps=find_scope() is not None)

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any] | None:
        return _add_steps(toolset, self.agent, "added toolset") if self.takes_steps else None

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="outermost")

    def get_wrapper_model(self, model: Model) -> Model | None:
        inner = find_step_model(model)
        return StepModel(model, inner.run, inner.ctx) if inner and inner is not model else None


@dataclasses.dataclass(eq=False)
class StopOn(AbstractCapability[Any]):
    """Stops a run when the token is cancelled: `agent.run(prompt, capabilities=[StopOn(token)])`.

    The request to the model ends at once, and its text so far is stored. Running tools finish first. The run then
    raises `RunCancelled`, also in later attempts. Outside of a method, the token cancels the run as usual.
    """

    token: CancellationToken

    def __post_init__(self) -> None:
        if not isinstance(self.token, CancellationToken):
            raise TypeError(f"the token is {self.token!r:.100}: must be a CancellationToken of Pydantic AI")

    async def wrap_run(self, ctx: RunContext[Any], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        durability = Durability.from_run_context(ctx)
        run = durability._run if durability else None

        async def watch() -> None:
            while not self.token.cancelled:  # a token has no public way to register a callback
                await asyncio.sleep(_POLL_SECONDS)
            if run:
                run.control.stop()
            else:
                ctx.cancel()

        watcher = asyncio.create_task(watch())
        try:
            return await handler()
        finally:
            watcher.cancel()
