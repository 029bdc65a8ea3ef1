"""Carries calls to a real cluster: runs and results through the SDK, and streamed text over HTTP."""

import asyncio
import contextlib
import hashlib
import json
import uuid
from collections.abc import AsyncGenerator, Iterator
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

import grpc  # type: ignore[import-untyped, unused-ignore]
from hatchet_sdk import (
    CancelledRunError,
    ClientConfig,
    Context,
    FailedTaskRunExceptionGroup,
    Hatchet,
    TaskRunError,
    Workflow,
)
from hatchet_sdk.runnables import contextvars as sdk_context

from limpet._call import Chunk, Request
from limpet._errors import CallError, ClusterError
from limpet._http import Api
from limpet._workflows import HOOK_ACTION_PREFIX

# The lowest position that the next call of an attempt can have.
_next_position: WeakKeyDictionary[Context, int] = WeakKeyDictionary()


@dataclass
class _Client:
    """A client of the SDK, and its workflows by name. They are kept because each new one builds a pydantic schema."""

    hatchet: Hatchet
    workflows: dict[str, Workflow[dict[str, Any]]] = field(default_factory=dict)


class ClusterTransport:
    def __init__(self, config: ClientConfig) -> None:
        self._config = config
        self._api = Api(config)
        self._clients: dict[asyncio.AbstractEventLoop, _Client] = {}

    async def call(self, request: Request) -> Any:
        if sdk_context.ctx_durable_context.get() is None:
            return await self.output(await self.start(request))
        with _translate_errors(""):
            outputs = await self._workflow(request).aio_run(request.input, additional_metadata=request.metadata)
        return outputs.get("output")  # a durable task gets the output of a run's only task without the task's name

    async def start(self, request: Request) -> str:
        metadata, child_key = dict(request.metadata), None
        if sdk_context.ctx_durable_context.get() is None:  # the log of a durable task already prevents repeats
            metadata["limpet.request_id"] = str(uuid.uuid4())
            child_key = _child_key(request)
        with _translate_errors(""):
            run = await self._workflow(request).aio_run(
                request.input, wait_for_result=False, additional_metadata=metadata, child_key=child_key
            )
        return run.workflow_run_id

    async def output(self, run_id: str) -> Any:
        with _translate_errors(run_id):
            outputs = await self._client().hatchet.runs.get_run_ref(run_id).aio_result()
        return next((output.get("output") for output in outputs.values()), None)  # the task can have any name

    async def chunks(self, run_id: str) -> AsyncGenerator[Chunk, None]:
        async with contextlib.aclosing(self._api.follow(run_id)) as events:
            async for name, data in events:
                if name == "chunk":
                    yield Chunk(data["text"])
                elif name == "attempt":
                    yield Chunk("", restart=True)

    def _workflow(self, request: Request) -> Workflow[dict[str, Any]]:
        client, name = self._client(), request.cls.workflow_name(request.method)
        if name not in client.workflows:
            client.workflows[name] = client.hatchet.workflow(name=name, input_validator=dict[str, Any])
        return client.workflows[name]

    def _client(self) -> _Client:
        """Returns the client of the running event loop. In a second loop, a client would wait for results forever."""
        loop = asyncio.get_running_loop()
        if loop not in self._clients:
            for old in list(self._clients):
                if old.is_closed():
                    self._clients.pop(old, None)
            self._clients[loop] = _Client(Hatchet(self._config))
        return self._clients[loop]


def _child_key(request: Request) -> str | None:
    """Identifies a call that a task makes, so that another attempt of the task gets the same run.

    By default, only the position of the call counts. Then an attempt could get the result of another key or argument.
    """
    action, attempt = sdk_context.ctx_action_key.get(), sdk_context.ctx_hatchet_context.get()
    if action is None or attempt is None:
        return None
    if action.startswith(HOOK_ACTION_PREFIX):  # only some attempts run a hook, so its calls are always new
        return str(uuid.uuid4())
    digest = hashlib.sha256(json.dumps(request.input, sort_keys=True).encode()).hexdigest()
    # A background task can outlive its method, and the SDK then counts from 0 again. Such a call must not get
    # the run of an earlier call.
    position = max(sdk_context.workflow_spawn_indices[action], _next_position.get(attempt, 0))
    _next_position[attempt] = position + 1
    return f"{position}-{digest[:32]}"


@contextlib.contextmanager
def _translate_errors(run_id: str) -> Iterator[None]:
    try:
        yield
    except CancelledRunError as error:
        raise CallError(error.workflow_run_id, "CANCELLED", "") from None
    except (FailedTaskRunExceptionGroup, TaskRunError) as error:
        first = error if isinstance(error, TaskRunError) else error.exceptions[0]
        reason = first.exc if first.exc_type == "HatchetError" else f"{first.exc_type}: {first.exc}"
        raise CallError(run_id, "FAILED", reason) from first
    except grpc.RpcError as error:
        raise ClusterError(f"{error.code().name}: {error.details()}") from error
