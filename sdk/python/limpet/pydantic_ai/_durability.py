"""The capability `Durability`. It decides whether a run takes steps, and puts the run's model and tools into them."""

import asyncio
import contextlib
import copy
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any

from pydantic_ai import Agent, AgentRunResult, RunContext, ToolDefinition
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, CombinedCapability, WrapRunHandler
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    conversation_id_from_run_id,
    replay_scope,
)
from pydantic_ai.messages import ModelResponse
from pydantic_ai.models import Model, ModelRequestContext
from pydantic_ai.toolsets import AbstractToolset, DynamicToolset, ExternalToolset, FunctionToolset

from limpet.pydantic_ai._model import StepModel, find_step_model
from limpet.pydantic_ai._operations import StepBackend, read_options
from limpet.pydantic_ai._run import Run, RunControl, find_scope, next_run_id

# Pydantic AI sets the variables of `wrap_run` again whenever it continues the run, in whichever task.
_current_run: ContextVar[Run | None] = ContextVar("limpet_agent_run", default=None)


class Durability(BaseDurabilityCapability[Any]):
    """Makes each request to the model and each tool call a step: `Agent(model, capabilities=[Durability()])`.

    Streams stay live. A tool with `metadata={"limpet": {"at_most_once": True}}` never runs twice for a tool call, and
    a tool with `metadata={"limpet": False}` takes no step, so it can change the state. Where code can't take steps,
    such as outside of a method, the agent runs as without this capability.

    The names of the steps begin with `name`, or else with the agent's name. `models` is needed only if a capability
    with durable operations meets a model object other than the agent's own.
    """

    engine_spec = DurabilityEngineSpec(
        engine_name="Limpet",
        durable_unit_noun="step",
        durable_container_noun="call",
        codec=JSON_CODEC,
        tool_config_key="limpet",
    )

    def __init__(self, *, name: str | None = None, models: Mapping[str, Model] | None = None) -> None:
        super().__init__(name=name, models=models)
        self._has_models = bool(models)
        self._is_for_run = False
        self._run: Run | None = None  # set in the copy for a run that takes steps

    def for_agent(self, agent: AbstractAgent[Any, Any]) -> AbstractCapability[Any]:
        named = copy.copy(self)
        named.name = self.name or agent.name or "agent"
        return CombinedCapability([_OutermostModel(), super(Durability, named).for_agent(agent)])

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
        run.control = next((one for one in capabilities if isinstance(one, RunControl)), run.control)
        token = _current_run.set(run)
        try:
            with run, replay_scope():
                result = await super().wrap_run(ctx, handler=handler)
                await run.settle(run.failed_requests)
                await run.settle(run.failed_operations)
                return result
        finally:
            _current_run.reset(token)

    async def durable_sleep(self, seconds: float) -> None:
        """Waits before another try of a request, or until the run is stopped."""
        assert self._run
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._run.control.stopped.wait(), seconds)

    async def prepare_tools(self, ctx: RunContext[Any], tool_defs: list[ToolDefinition]) -> list[ToolDefinition]:
        if self._run:
            for tool in tool_defs:
                read_options(tool)  # refuses bad metadata before the model can call the tool
        return await super().prepare_tools(ctx, tool_defs)

    async def wrap_tool_execute(self, ctx: RunContext[Any], **arguments: Any) -> Any:
        try:
            return await super().wrap_tool_execute(ctx, **arguments)
        except Exception:
            if self._run:  # an error that ends the run would keep the result of a parallel payment out of the messages
                await self._run.wait_for_protected()
            raise

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any] | None:
        """Also wraps the toolsets of a run and those of other classes, whose tools the base leaves without steps."""
        toolset = super().get_wrapper_toolset(toolset) or toolset
        if self._run is None:
            return toolset
        count = 0

        def wrap(leaf: AbstractToolset[Any]) -> AbstractToolset[Any]:
            nonlocal count
            if isinstance(leaf, ExternalToolset):
                return leaf
            count += 1
            known = leaf
            if not (isinstance(leaf, FunctionToolset | DynamicToolset) and leaf.id):
                known = DynamicToolset(lambda _: leaf, per_run_step=False, id=f"toolset {count}")
            # The base wraps only the toolsets with which an agent is built.
            owner = Agent("test", toolsets=[known], capabilities=[Durability(name=self.name)], defer_model_check=True)
            durability = Durability.from_agent(owner)
            assert durability
            return durability.get_wrapper_toolset(known) or known

        return toolset.visit_and_replace(wrap)

    # Any hook can replace the model or send a request of its own, so each of these hooks wraps the model if necessary.

    async def wrap_model_request(
        self, ctx: RunContext[Any], *, request_context: ModelRequestContext, handler: Any
    ) -> ModelResponse:
        response: ModelResponse = await handler(await self.prepare_model_request(ctx, request_context))
        return response

    async def before_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        return await self.prepare_model_request(ctx, request_context)

    async def prepare_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        if self._run and not find_step_model(request_context.model):
            request_context.model = StepModel(request_context.model, self._run, ctx)
        return request_context


class _OutermostModel(AbstractCapability[Any]):
    """Moves the step outside of the wrappers of other capabilities, because they can send requests in their own way."""

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="outermost")

    def get_wrapper_model(self, model: Model) -> Model | None:
        inner = find_step_model(model)
        return StepModel(model, inner.run, inner.ctx) if inner and inner is not model else None
