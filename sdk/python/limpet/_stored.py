"""The base class of stored classes, and the functions that read and delete their keys without a worker."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Generator
from datetime import datetime, timedelta
from typing import Any, Generic, TypeVar, cast

from limpet._base import _options
from limpet._base._generics import arguments_of
from limpet._base._values import encode_event
from limpet._call import Transport, declaration_of
from limpet._errors import BadArgumentError, NonRetryableError, StateError
from limpet._state._key_state import KeyState, Timer
from limpet._state._renamed_fields import describe_unreadable
from limpet._state._state_type import Fields
from limpet._stateful import Stateful
from limpet._task import Scope, StepScope, current_scope, is_inside_key

S = TypeVar("S")


class Done:
    """The result of a change that has only been noted. Most members of a class need `await`, so these allow it."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()


class Stored(Stateful, Generic[S]):
    """A stateful class whose `state` and timers the cluster stores: `class Chat(limpet.Stored[Memory])`.

    The changes of a call take effect together with its result, or not at all. The type of the state is a pydantic
    model, a dataclass or a dict, and each field needs a default.
    """

    _limpet_state: KeyState

    @property
    def state(self) -> S:
        """The state of this key. Only methods can change it. Background tasks get a copy.

        A shared method gets a copy of the committed state. A step gets a copy of its method's current state. Neither
        may change its copy.
        """
        state = self._limpet_state
        if (scope := current_scope()) and scope.is_open_in(self):
            if scope.view is None and isinstance(scope, StepScope):
                scope.view = state.view_for_step()
            scope.note_current_task()
            return cast(S, scope.view.value if scope.view else state.value_for_method())
        return cast(S, state.copy_with_changes() if _may_work_for_method(self, scope) else state.copy())

    @state.setter
    def state(self, value: S) -> None:
        state_in_method(self, "replace the state").ownership.value = value

    def timer(self, name: str, *, after: _options.Duration | None = None, at: datetime | None = None) -> Any:
        """Sets a timer that calls a method of this key: `self.timer("nudge", after="10m").remind(text)`.

        It replaces a timer with the same name. Without `after` and `at`, it is due as soon as this call has completed.
        """
        state, name = state_in_method(self, "set a timer"), _options.text("the name of the timer", name)
        if after is not None and at is not None:
            raise ValueError(f"the timer {name!r} has both after and at: pass only one")
        when = (
            _options.date("at", at)
            if at is not None
            else _options.delay("after", timedelta() if after is None else after)
        )
        state.timers.pop(name, None)  # timers that are due together start in the order in which they were set
        state.timers[name] = Timer(when)
        return _TimerTarget(self, name, when)

    def cancel_timer(self, name: str) -> Awaitable[None]:
        """Removes a timer if it exists, also if it is due and its call waits."""
        state_in_method(self, "cancel a timer").timers[_options.text("the name of the timer", name)] = None
        return Done()

    def publish(self, event: Any) -> Awaitable[None]:
        """Sends a JSON value to the watchers of this key, if and when this call completes.

        A call can publish 250 events with 256 KiB together. Beyond that, it raises `StateError`.
        """
        state_in_method(self, "publish an event").publish(encode_event(event))
        return Done()

    @property
    def cursor(self) -> str:
        """The cursor that belongs to `state` as this method sees it now, including the events that it has published.

        Return it with the state. A watcher that begins after it gets exactly the later events.
        """
        scope = _method_scope(self, "read the cursor")
        prefix, _, number = (scope.task.cursor if scope.task else "").rpartition(".")
        if not number:
            raise NonRetryableError("the task has no cursor")
        return f"{prefix}.{int(number) + (0 if scope.is_shared else len(self._limpet_state.events))}"

    def destroy(self) -> Awaitable[None]:
        """Deletes the state, lists, timers, folder and earlier events of this key. The events of this call are kept.

        `state` has its defaults at once, and the lists are empty. The instance is closed.
        """
        state_in_method(self, "destroy the key").destroy()
        return Done()

    async def rollback(self) -> None:
        """Runs after `state` has returned to its stored content, so that the instance can follow.

        A changed object that a method has put into the state is replaced, so take references to it again. If the
        instance still refers to the old object, it is closed, and loaded again before its next method.
        """


def _may_work_for_method(instance: Stored[Any], scope: Scope | None) -> bool:
    """Reports whether the current code is a listener that a hook has added, or a thread as in `run_in_executor`."""
    if scope:
        return scope.is_hook and (scope.key, scope.cls.type) == (instance.key, type(instance))
    if asyncio._get_running_loop():
        return False
    state = instance._limpet_state
    if state.shared_calls and state.is_in_call:  # a shared method must never see uncommitted changes
        raise StateError(
            f"a thread can't read the state of {type(instance).__name__} now, because it could belong to a shared call "
            "or to the running method, which see different states: start it with await limpet.to_thread(function)"
        )
    return not state.shared_calls


def _method_scope(instance: Stored[Any], action: str) -> Scope:
    if (scope := current_scope()) is None or not scope.is_open_in(instance) or scope.is_hook:
        raise RuntimeError(f"only a method of {type(instance).__name__} can {action}, and no hook or background task")
    return scope


def state_in_method(instance: Stored[Any], action: str) -> KeyState:
    scope = _method_scope(instance, action)
    if isinstance(scope, StepScope):
        raise StateError(
            f"the step {scope.title} can't {action}, because a later attempt would skip that: "
            f"return a value from the step, and {action} in the method"
        )
    if scope.is_shared:
        raise StateError(f"a shared method of {type(instance).__name__} can't {action}: it can only read the state")
    scope.note_current_task()
    return instance._limpet_state


class _TimerTarget:
    """The result of `Stored.timer`."""

    def __init__(self, instance: Stored[Any], name: str, when: timedelta | datetime) -> None:
        self._instance = instance
        self._name = name
        self._when = when

    def __getattr__(self, name: str) -> Callable[..., Awaitable[None]]:
        cls = declaration_of(type(self._instance)).cls
        if (method := cls.methods.get(name)) is None:
            raise AttributeError(
                f"a timer can't call {cls.type.__name__}.{name}; the methods are {', '.join(cls.methods)}"
            )
        if method.options.at_most_once:
            raise TypeError(
                f"a timer can't call {method.title}, which has at_most_once=True: timers repeat their calls"
            )

        def choose(*args: Any, **kwargs: Any) -> Awaitable[None]:
            envelope = method.encode_argument(args, kwargs, exact=True)
            try:  # otherwise, the timer would fail for ever
                method.decode_argument(envelope)
            except BadArgumentError as error:
                raise TypeError(f"the timer {self._name!r} has an {error}") from None
            state = state_in_method(self._instance, "set a timer")
            state.timers[self._name] = Timer(self._when, name.lower(), envelope)
            return Done()

        return choose


def find_state_annotation(cls: type[Any]) -> Any:
    """Returns the type argument of Stored, also through generic base classes. Without one, the state is a dict."""
    found = next(iter(arguments_of(cls, Stored).values()), S)
    return dict[str, Any] if isinstance(found, TypeVar) else found


def prepare_read(
    owner: type[Any], key: str | int
) -> tuple[Transport, Coroutine[Any, Any, Fields | None], Callable[[Fields | None], Any]]:
    """Returns the steps of `read_state`. The user's validators must run in the caller's thread."""
    declaration, key = declaration_of(owner), _options.key(key)
    if (state_type := declaration.cls.state_type) is None:
        raise TypeError(f"{owner.__name__} has no stored state: inherit from limpet.Stored")

    def decode(fields: Fields | None) -> Any:
        if fields is None:
            return None
        try:
            return state_type.decode(fields)
        except StateError as error:
            reason = describe_unreadable(state_type, fields, error)
            raise StateError(f"the stored state of {owner.__name__} {key!r} doesn't fit its type: {reason}") from None

    transport = declaration.transport()
    return transport, transport.read_state(declaration.cls, key), decode


async def read_state(cls: type[Stored[S]], key: str | int, /) -> S | None:
    """Returns the state after all completed calls of a key, or None if it has no stored data."""
    _, reading, decode = prepare_read(cls, key)
    return cast(S | None, decode(await reading))


async def delete_key(cls: type[Stored[Any]], key: str | int, /) -> bool:
    """Deletes the state, lists, timers and folder of a key, even if unreadable, and returns whether it had any.

    Like `limpet key delete`, it needs the role operate. It takes effect at once, also if a calling method fails later.
    """
    return await prepare_deletion(cls, key)[1]


def prepare_deletion(owner: type[Any], key: str | int) -> tuple[Transport, Coroutine[Any, Any, bool]]:
    """Checks the arguments of `delete_key` in the caller's context, and returns the remaining work."""
    declaration, key = declaration_of(owner), _options.key(key)
    if declaration.cls.state_type is None:
        raise TypeError(f"{owner.__name__} has no stored keys: inherit from limpet.Stored")
    if is_inside_key(declaration.cls, key):
        raise RuntimeError(f"{owner.__name__} {key!r} can't delete its own key with delete_key: use self.destroy()")
    transport = declaration.transport()
    return transport, transport.delete_key(declaration.cls, key)


async def list_keys(cls: type[Stored[Any]], /, *, prefix: str = "", after: str = "", limit: int = 100) -> list[str]:
    """Returns up to `limit` stored keys in order. For the next page, pass the last key as `after`."""
    declaration = declaration_of(cls)
    if declaration.cls.state_type is None:
        raise TypeError(f"{cls.__name__} has no stored keys: inherit from limpet.Stored")
    prefix, after = _options.text("prefix", prefix, 0), _options.text("after", after, 0)
    limit = _options.whole_number("limit", limit, 1, 1000)
    return await declaration.transport().list_keys(declaration.cls, prefix, after, limit)
