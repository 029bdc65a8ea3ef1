"""Finds the methods of the feature clients, and gives checks a client that records which methods they call."""

import asyncio
import importlib
import inspect
import pkgutil
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, TypeVar

import hatchet_sdk.features
from hatchet_sdk import Hatchet, TaskRunSummary
from processes import until
from pydantic import BaseModel
from worker import Workflows

from cluster import Cluster

T = TypeVar("T")

# The longest wait for a state, in seconds. It only ends a failing test.
PATIENCE = 30


def public_methods(hatchet: Hatchet) -> set[str]:
    """Returns all public methods of the clients in hatchet_sdk.features, as in "runs.get" and "runs.aio_get"."""
    properties = {
        type(getattr(hatchet, name)): name for name, value in vars(Hatchet).items() if isinstance(value, property)
    }
    methods = set()
    for info in pkgutil.iter_modules(hatchet_sdk.features.__path__):
        module = importlib.import_module(f"hatchet_sdk.features.{info.name}")
        for name, client in inspect.getmembers(module, inspect.isclass):
            if client.__module__ == module.__name__ and name.endswith("Client"):
                owner = properties.get(client, name)
                methods |= {f"{owner}.{m}" for m, value in vars(client).items() if callable(value) and m[0] != "_"}
    return methods


def plain_name(method: str) -> str:
    """Returns the name that a method shares with its aio_ variant."""
    return method.replace(".aio_", ".")


class RecordingClient:
    """Wraps a feature client. A call of `get` uses `get` or `aio_get`, depending on the pass, and waits for the result.

    If the client has only one of the two methods, both passes use it.
    """

    def __init__(self, scene: "Scene", name: str) -> None:
        self._scene, self._name = scene, name

    def __getattr__(self, plain: str) -> Callable[..., Any]:
        client = getattr(self._scene.hatchet, self._name)
        names = [f"aio_{plain}", plain] if self._scene.name == "aio" else [plain, f"aio_{plain}"]
        name = next((name for name in names if hasattr(client, name)), plain)

        def call(*args: Any, **options: Any) -> Any:
            self._scene.called.add(f"{self._name}.{name}")
            result = getattr(client, name)(*args, **options)
            return self._scene.wait(result) if inspect.iscoroutine(result) else result

        return call


@dataclass
class Scene:
    """The objects of one pass. Attributes such as `runs` are the feature clients."""

    name: str
    hatchet: Hatchet
    cluster: Cluster
    loop: asyncio.Runner
    flows: Workflows
    worker_id: str
    # The IDs of sample runs, and of sample schedules, by their state.
    run_ids: dict[str, str] = field(default_factory=dict)
    schedule_ids: dict[str, str] = field(default_factory=dict)
    called: set[str] = field(default_factory=set)

    def __getattr__(self, client: str) -> Any:
        return RecordingClient(self, client)

    def wait(self, work: Coroutine[Any, Any, T]) -> T:
        return self.loop.run(asyncio.wait_for(work, PATIENCE))

    def read(self, stream: AsyncIterator[T], count: int | None = None) -> list[T]:
        """Returns the first count items of a stream, or all items."""

        async def collect() -> list[T]:
            items = []
            async for item in stream:
                items.append(item)
                if len(items) == count:
                    break
            await stream.aclose()
            return items

        return self.wait(collect())

    def await_status(self, run_id: str, status: str, attempt: int | None = None) -> TaskRunSummary:
        """Waits until a run with one task has a status, in any attempt or in the given one, and returns the task."""

        def ask() -> TaskRunSummary:
            task = self.hatchet.runs.get_task_run(run_id)
            same((task.status, task.attempt), (status, attempt or task.attempt))
            return task

        return eventually(f"run {run_id}", ask)


Check = Callable[[Scene], None]

# All checks in the order of their definition, with the methods whose answers they assert.
CHECKS: dict[Check, tuple[str, ...]] = {}


def checks(client: str, *methods: str) -> Callable[[Check], Check]:
    """Registers a check for some methods of a client. The test fails if the check doesn't call each of them."""

    def register(check: Check) -> Check:
        CHECKS[check] = CHECKS.get(check, ()) + tuple(f"{client}.{method}" for method in methods)
        return check

    return register


def eventually(what: str, ask: Callable[[], T | None]) -> T:
    return until(what, PATIENCE, ask, 0.03)


def same(got: object, want: object) -> None:
    if got != want:
        raise AssertionError(f"got {got!r}, want {want!r}")


def has(model: BaseModel, **want: object) -> None:
    """Asserts the values of some fields of a model."""
    same({name: getattr(model, name) for name in want}, want)


def raises(kind: type[Exception], call: Callable[[], object], text: str = "") -> None:
    """Asserts that a call raises an exception of this kind that contains the text."""
    try:
        result = call()
    except kind as err:
        assert text in str(err), f"the error {err} doesn't contain {text!r}"
    else:
        raise AssertionError(f"got {result!r}, want {kind.__name__}")
