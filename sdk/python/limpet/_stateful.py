"""The base class of stateful classes."""

import functools
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Protocol, TypeVar, cast, overload

from limpet._base import _log
from limpet._base._values import dump_compactly, encode_streamed
from limpet._call import Proxy
from limpet._task import StepScope, Task, current_scope, record_chunk

if TYPE_CHECKING:
    from hatchet_sdk import Context

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class _Select(Protocol[T_co]):
    def __call__(
        self,
        key: str | int,
        /,
        *,
        release: bool = False,
        metadata: Mapping[str, str] | None = None,
        idempotency_key: str | None = None,
    ) -> T_co:
        """Returns an object whose methods call the instance of this key, on whichever worker it is.

        With `release`, the key is saved and freed after each such call. The runs of the calls get `metadata`.
        Within an hour, calls of one method with the same `idempotency_key` share one run.
        """


class _Key:
    """Makes `Chat.key("k")` a function of the class, and `self.key` the key of an instance."""

    @overload
    def __get__(self, instance: None, owner: type[T]) -> _Select[T]: ...

    @overload
    def __get__(self, instance: object, owner: type[Any]) -> str: ...

    def __get__(self, instance: object, owner: type[Any]) -> Any:
        # The key of an instance is in its __dict__, which takes precedence over this descriptor.
        if instance is not None:
            raise AttributeError(f"this {owner.__name__} has no key, because no worker has created it")
        return functools.partial(Proxy, owner)


class Stateful:
    """The base class of a class with one instance for each key. Each public async method can be called.

    The worker creates an instance without arguments. `key` and `fence` are already set in `__init__`.
    """

    key = _Key()

    fence: int
    """A number that grows whenever the key is given to a worker. Let your store refuse writes with a lower one."""

    last_call: str | None = None
    """The record of the latest call of a method with `save=True`. Store it in `save`, and restore it in `load`."""

    _limpet_task: Task

    @property
    def run_id(self) -> str:
        """The ID of the run of the current call. It is the same in all attempts."""
        return _current_task(self).run_id

    @property
    def context(self) -> "Context":
        """The published SDK's context of the current call."""
        return cast("Context", _current_task(self).context)

    async def stream(self, text: Any) -> None:
        """Sends a text, or any other JSON value except None, to the callers that stream the current call.

        The call ends only after all of them have been sent. A background task that `load` has started streams to the
        running call. A task that has outlived its method can't stream, because its text belongs to no later call.

        Text never fails a call. Beyond 8 MiB, the rest is dropped, and readers get a chunk with `dropped`.
        """
        task, scope = _current_task(self), current_scope()
        text, is_json = encode_streamed(text)
        is_own_scope = scope and scope.key == self.key and isinstance(self, scope.cls.type)
        if scope and is_own_scope and not scope.is_open and not scope.is_hook:
            owner = "step" if isinstance(scope, StepScope) else "call"
            _log.warn_once(
                f"{type(self).__name__} streams from a task that has outlived its {owner}; the text is discarded. "
                "To stream to later calls, start the task in load"
            )
        elif text:
            if is_own_scope and isinstance(scope, StepScope):
                record_chunk(scope, text if is_json else dump_compactly(text))
            await task.stream(text, is_json)

    async def load(self) -> None:
        """Runs before the first call, when the key has arrived at this worker."""

    async def save(self) -> None:
        """Runs before the key leaves, after each call with `save=True`, and before it if other methods have run.

        A class with this hook needs the option `saves`, unless all its methods have `save=True` or are shared. If it
        fails while the key leaves, it is tried again until it succeeds or raises `NonRetryableError`.
        """

    async def close(self) -> None:
        """Runs last and once whenever the instance leaves memory, also without `save` and after a failed `load`."""


def _current_task(instance: Stateful) -> Task:
    """Returns the attempt of the shared method that the current code runs in, or else the latest other attempt."""
    scope = current_scope()
    if scope and scope.is_shared and scope.task and scope.is_open_in(instance):
        return scope.task
    return instance._limpet_task
