"""Checks a stateful class, and describes its methods and their JSON."""

import functools
import inspect
import sys
import types
import typing
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, Literal, TypeVar

from pydantic import PydanticUserError, ValidationError

from limpet._base import _log, _options
from limpet._base._amounts import Amount
from limpet._base._generics import TypeArguments, arguments_of, substitute
from limpet._base._numbers import NumberRules
from limpet._base._values import ChangedValueError, Codec, Encoded, explain
from limpet._errors import BadArgumentError, NonRetryableError
from limpet._state._state_type import StateType
from limpet._state._step_type import StepType

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])

Saves = Literal["after_each_call", "on_leave"]

HOOKS = ("load", "save", "close")
LOAD_METHOD = "limpet-load"
# The timeout of that method, and how long any load can go on after its call has ended.
SLOW_LOAD = timedelta(minutes=10)
_RESERVED = ("key", "fence", "run_id", "context", "stream", "last_call")
_RESERVED_IN_STORED = ("state", "timer", "cancel_timer", "destroy", "publish", "cursor")
_STATEFUL_SAVES = (
    'write @app.stateful(saves="after_each_call") to save before each caller gets its result, or '
    '@app.stateful(saves="on_leave") to save when the key leaves its worker. With on_leave, a crash loses '
    "confirmed calls. With after_each_call, store self.last_call in save and restore it in load, or a crash can "
    "repeat a call"
)
_STORED_SAVES = (
    'write @app.stateful(saves="on_leave"). A stored class has no other choice, because its state is what is stored '
    "with each call. A crash loses the data that only the hook saves, even after confirmed calls"
)


@dataclass(frozen=True)
class MethodOptions:
    retries: int = 0
    timeout: timedelta = timedelta(seconds=60)
    save: bool | None = None  # None if the method doesn't set it
    backoff: timedelta | None = None
    start_timeout: timedelta | None = None
    shared: bool | None = None
    at_most_once: bool | None = None
    timer_only: bool | None = None

    def check(self, title: str) -> None:
        """Raises an error if two options exclude each other."""
        if self.shared and self.save:
            raise ValueError(f"{title} has shared=True and save=True: remove one, because a shared call can't save")
        if self.at_most_once and self.retries:
            raise ValueError(f"{title} has at_most_once=True and retries={self.retries}: remove one of them")
        if self.timer_only and self.shared:
            raise ValueError(f"{title} has timer_only=True and shared=True: remove one of them")
        if self.timer_only and self.at_most_once:
            raise ValueError(
                f"{title} has timer_only=True and at_most_once=True: remove one, because timers repeat their calls"
            )


# An overriding method keeps these options unless it sets them.
_KEPT_OPTIONS = ("save", "shared", "at_most_once", "timer_only")


class _Inherited:
    """The default of the kept options: False, unless the overridden method has True."""

    def __repr__(self) -> str:
        return "False"


_INHERITED: Any = _Inherited()


def method(
    *,
    retries: int = 0,
    timeout: _options.Duration = "60s",
    save: bool = _INHERITED,
    backoff: _options.Duration | None = None,
    start_timeout: _options.Duration | None = None,
    shared: bool = _INHERITED,
    at_most_once: bool = _INHERITED,
    timer_only: bool = _INHERITED,
) -> Callable[[F], F]:
    """Sets the options of a method.

    `timeout` limits each attempt, including `load` and `save`. With `save`, the instance is saved before the caller
    gets the result, and a repeated attempt gets the stored result.

    With `backoff`, the pause between attempts doubles from 2 seconds up to this time. `start_timeout` limits how long
    each attempt waits for its start, by default for 5 minutes.

    A `shared` method runs at once, beside the other calls of its key. It can use the instance's memory, and read the
    committed `state`. If it goes on for 2 s after a cancellation, it is abandoned: `save` and `close` don't wait.
    With `at_most_once`, a call whose worker is lost fails with the code "limpet.worker_lost", and doesn't run again.
    With `timer_only`, only the timers of its key can call the method, and the class's own code as `self.name()`.

    An overriding method without this decorator keeps all options. With it, the method keeps `save`, `shared`,
    `at_most_once` and `timer_only` unless it sets them.
    """
    options = MethodOptions(
        _options.whole_number("retries", retries, 0, 1000),
        _options.duration("timeout", timeout, 365),
        None if save is _INHERITED else _options.boolean("save", save),
        None if backoff is None else _options.duration("backoff", backoff, 1),
        None if start_timeout is None else _options.duration("start_timeout", start_timeout, 365),
        None if shared is _INHERITED else _options.boolean("shared", shared),
        None if at_most_once is _INHERITED else _options.boolean("at_most_once", at_most_once),
        None if timer_only is _INHERITED else _options.boolean("timer_only", timer_only),
    )
    if options.backoff and not options.retries:
        raise ValueError(f"backoff is {backoff!r}, but the method has no retries: set retries too")

    def decorate(function: F) -> F:
        if function.__name__.startswith("_") or function.__name__ in HOOKS:
            raise TypeError(f"{function.__qualname__} can't have options: limpet.method is for public methods only")
        vars(function)["_limpet_options"] = options
        return function

    return decorate


class Method:
    """A method that callers can call. Its values travel in envelopes, with "input" or "output" and "hints"."""

    def __init__(self, title: str, function: Any, options: MethodOptions, type_arguments: TypeArguments) -> None:
        self.title = title  # such as Chat.say
        self.name = title.rpartition(".")[2]
        self.options = options
        self.description = inspect.getdoc(function)
        self._function = function
        self._type_arguments = type_arguments
        options.check(title)
        _options.name(f"the name of {title} in lower case", self.name.lower())
        if not inspect.iscoroutinefunction(function):
            raise TypeError(
                f"{title} must be an async def without yield; use self.stream to stream text, "
                "and begin the name of a helper with _"
            )
        signature = signature_of(function)
        parameters = list(signature.parameters.values())
        if len(parameters) not in (1, 2) or any(p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD) for p in parameters):
            raise TypeError(f"{title} has the parameters {signature}: must have self, and at most one argument")
        self._signature = signature.replace(parameters=parameters[1:])
        self._parameter = parameters[1] if len(parameters) == 2 else None
        try:
            self.check_types()
        except TypeError as error:
            if not isinstance(error.__cause__, NameError):  # the module may define the name later
                raise

    def check_types(self) -> None:
        """Raises `TypeError` if the annotations can't be used."""
        self._codecs  # noqa: B018

    @functools.cached_property
    def _codecs(self) -> tuple[Codec, Codec]:
        signature = signature_of(self._function)
        argument = signature.parameters[self._parameter.name].annotation if self._parameter else None
        annotations = [argument, signature.return_annotation]
        # Only these two are evaluated, so that the annotation of self can be anything.
        named = {str(place): Any if given is signature.empty else given for place, given in enumerate(annotations)}
        try:
            names = getattr(inspect.unwrap(self._function), "__globals__", {})
            names = {variable.__name__: variable for variable in self._type_arguments} | names
            hints = typing.get_type_hints(types.SimpleNamespace(__annotations__=named), names, include_extras=True)
            return self._new_codec(hints["0"], "input"), self._new_codec(hints["1"], "output")
        except (NameError, PydanticUserError) as error:
            raise TypeError(
                f"the types of {self.title} must be defined in its module, and pydantic must support them: {error}"
            ) from error

    @property
    def result_annotation(self) -> Any:
        return self._codecs[1].annotation

    def _new_codec(self, annotation: Any, root: str) -> Codec:
        try:
            return Codec(substitute(annotation, self._type_arguments), root)
        except PydanticUserError:  # the variable can stand for a protocol, for example
            return Codec(annotation, root)

    def describe_timer_only(self) -> str:
        return f"{self.title} has timer_only=True: only the timers of its key can call this method"

    def check_ticket_call(self, envelope: dict[str, Any]) -> None:
        """Raises `BadArgumentError` if no annotation would check the argument that a ticket's user has sent."""
        if (
            (parameter := self._parameter)
            and parameter.annotation is parameter.empty
            and envelope.get("input") is not None
        ):
            problem = f"{self.title} takes no argument from a ticket, because its parameter has no annotation"
            _log.warn_once(
                f"{problem}: declare the type, as in async def {self.name}(self, {parameter.name}: str), "
                f"or accept any JSON with {parameter.name}: Any"
            )
            raise BadArgumentError(problem)

    def encode_argument(self, args: tuple[Any, ...], kwargs: dict[str, Any], *, exact: bool = False) -> dict[str, Any]:
        """Returns the envelope of an argument. It is empty if the caller has passed none.

        With `exact`, any change of the argument is an error.
        """
        try:
            given = list(self._signature.bind(*args, **kwargs).arguments.values())
        except TypeError as error:
            raise TypeError(f"{self.title}: {error}") from None
        if not given:
            return {}
        try:  # the worker judges the type, because the caller's class may only be a stub
            return _envelope("input", self._codecs[0].encode(given[0], must_be_valid=False, may_convert=not exact))
        except ChangedValueError as error:
            raise ValueError(f"can't send the argument of {self.title}: {error}") from None

    def decode_argument(
        self, envelope: dict[str, Any], *, is_stored: bool = False
    ) -> Callable[[object], Coroutine[Any, Any, Any]]:
        """Returns a function that calls the method of an instance with the argument in an envelope.

        The function works once, and then drops the argument, so that `_ownership` doesn't find an outside reference.
        `is_stored` means that the argument is a timer's, which an earlier release can have stored.
        """
        value, parameter = envelope.get("input"), self._parameter
        if parameter is None:
            if value not in (None, {}):  # many HTTP clients send {} if they have no data
                raise BadArgumentError(f"input is {value!r:.100}: must be absent, as {self.title} has no argument")
        elif "input" in envelope or parameter.default is parameter.empty:
            codec = self._codecs[0]
            try:
                arguments = [codec.decode(value, envelope.get("hints") or {}, NumberRules(allows_booleans=is_stored))]
            except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
                if value is not None or parameter.default is parameter.empty:
                    raise BadArgumentError(f"invalid argument of {self.title}: {_describe('input', error)}") from None
            else:
                if parameter.kind is parameter.KEYWORD_ONLY:
                    return lambda instance: getattr(instance, self.name)(**{parameter.name: arguments.pop()})
                return lambda instance: getattr(instance, self.name)(arguments.pop())
        return lambda instance: getattr(instance, self.name)()

    def encode_result(self, result: Any) -> dict[str, Any]:
        """Returns the envelope of a result. It raises now for a result that would fail later, after `save`."""
        try:
            return _envelope("output", self._codecs[1].encode(result, must_be_valid=True, may_convert=True))
        except ChangedValueError as error:
            raise NonRetryableError(f"can't send the result of {self.title}: {error}") from None
        except ValidationError as error:
            raise TypeError(f"invalid result of {self.title}: {explain('output', error)}") from None

    def decode_result(self, envelope: dict[str, Any]) -> Any:
        try:
            return self._codecs[1].decode(envelope.get("output"), envelope.get("hints") or {})
        except ValueError as error:
            raise TypeError(f"invalid result of {self.title}: {_describe('output', error)}") from None


class LoadMethod(Method):
    """The method that a class with a port gets. A node calls it to load the instance for a request."""

    def __init__(self, owner: type[Any]) -> None:
        if hasattr(owner, LOAD_METHOD):
            raise TypeError(f"{owner.__name__}.{LOAD_METHOD} needs another name: limpet uses it in a class with a Port")
        super().__init__(f"{owner.__name__}.{LOAD_METHOD}", _load_only, MethodOptions(timeout=SLOW_LOAD), {})

    def decode_argument(
        self, envelope: dict[str, Any], *, is_stored: bool = False
    ) -> Callable[[object], Coroutine[Any, Any, Any]]:
        return _load_only


async def _load_only(instance: object) -> None:
    """Loads the key for a request to one of its ports, and does nothing else."""


def _envelope(name: str, encoded: Encoded) -> dict[str, Any]:
    return {name: encoded.json, "hints": encoded.hints} if encoded.hints else {name: encoded.json}


def _describe(root: str, error: Exception) -> str:
    return explain(root, error) if isinstance(error, ValidationError) else f"{root}: {error}"


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, but an annotation can name a class that doesn't exist yet."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


def _inherit_options(classes: Sequence[type[Any]], name: str, saves: Saves | None) -> MethodOptions:
    """Returns the options of the nearest definition of a method that has some."""
    found = [options for cls in classes if (options := getattr(vars(cls).get(name), "_limpet_options", None))]
    kept: dict[str, Any] = {
        option: next((value for options in found if (value := getattr(options, option)) is not None), None)
        for option in _KEPT_OPTIONS
    }
    if saves == "after_each_call" and not kept["shared"]:
        if kept["save"] is False:
            raise TypeError(
                f'{classes[0].__name__}.{name} has save=False, but its class has saves="after_each_call": remove '
                'save=False, or write saves="on_leave", and give save=True to the methods that need it'
            )
        kept["save"] = True
    flags: dict[str, Any] = {option: bool(value) for option, value in kept.items()}
    return replace(found[0] if found else MethodOptions(), **flags)


@dataclass(frozen=True)
class FolderOptions:
    is_hard: bool
    wait: timedelta  # 0 for a HARD folder


@dataclass(frozen=True, eq=False)
class PortOptions:
    grace: timedelta
    address: str = "local"


@dataclass(frozen=True)
class ResourceOptions:
    name: str
    source: Amount | Callable[[str], float | Awaitable[float]]


@dataclass(frozen=True, eq=False)
class Class:
    """A stateful class with its options. The name has no namespace."""

    type: type[Any]
    name: str
    max_keys: int | None
    idle: timedelta | None
    age: timedelta | None
    is_fenced: bool
    methods: dict[str, Method] = field(repr=False)
    state_type: StateType | None = None  # None unless the class is stored
    keep: timedelta | None = None
    is_recorded: bool = True
    evicts: bool = True
    keeps_until_idle: bool = False
    version: int = 0
    list_types: dict[str, StepType] = field(default_factory=dict, repr=False)  # of the items of each stored list
    folder: FolderOptions | None = None
    ports: dict[str, PortOptions] = field(default_factory=dict)
    load_method: Method | None = field(default=None, repr=False)  # set if there are ports; it isn't in `methods`
    resource: ResourceOptions | None = None

    def workflow_name(self, method: Method) -> str:
        return f"{self.name}.{method.name.lower()}"


class KeyMember:
    """The base of `Folder`, `Port` and `Resource`, which only take effect as objects in the body of a class."""

    _example_arguments = ""

    def _belongs_to_key(self) -> bool:
        """True for the copy that an instance gets from its class."""
        raise NotImplementedError


def check_class_members(cls: type[Any]) -> None:
    """Raises `TypeError` for a declaration without parentheses."""
    for name, member in find_members(cls, type).items():
        if issubclass(member, KeyMember):
            raise TypeError(
                f"{cls.__name__}.{name} is the class {member.__name__} itself, which declares nothing: "
                f"write {_example_declaration(name, member)}"
            )


def check_instance_members(instance: object) -> None:
    """Raises `TypeError` for a declaration that `__init__` or `load` has assigned to an instance."""
    for name, member in vars(instance).items():
        is_class = issubclass(type(member), type)  # isinstance would run the code of lazy proxies
        kind = member if is_class else type(member)
        if issubclass(kind, KeyMember) and (is_class or not member._belongs_to_key()):
            raise TypeError(
                f"self.{name} is a {kind.__name__} that the class doesn't declare, so it has no effect: "
                f"write {_example_declaration(name, kind)} in the body of {type(instance).__name__}"
            )


def _example_declaration(name: str, kind: type[KeyMember]) -> str:
    return f"{name} = limpet.{kind.__name__}({kind._example_arguments})"


def find_members(cls: type[Any], kind: type[T]) -> dict[str, T]:
    """Returns the own and inherited attributes of a class that have a given type, by name."""
    members: dict[str, Any] = {name: inspect.getattr_static(cls, name, None) for name in dir(cls)}
    # isinstance would run the code of lazy proxies.
    return {name: member for name, member in members.items() if issubclass(type(member), kind)}


def find_methods(
    cls: type[Any], base: type[Any], *, is_stored: bool, has_ports: bool, saves: Saves | None
) -> dict[str, Method]:
    """Checks a subclass of base, which is Stateful or Stored, and returns its public methods by name."""
    hooks, reserved = ((*HOOKS, "rollback"), _RESERVED + _RESERVED_IN_STORED) if is_stored else (HOOKS, _RESERVED)
    for name in reserved:
        if inspect.getattr_static(cls, name, None) is not inspect.getattr_static(base, name, None):
            raise TypeError(f"{cls.__name__}.{name} needs another name: limpet uses {', '.join(reserved)}")
    for name in hooks:
        if hasattr(getattr(cls, name), "_limpet_options"):
            raise TypeError(f"{cls.__name__}.{name} can't have options: it is a hook")
        if not inspect.iscoroutinefunction(getattr(cls, name)) or not _accepts_only_self(getattr(cls, name)):
            raise TypeError(f"{cls.__name__}.{name} must be declared as async def {name}(self)")
    if not _accepts_only_self(cls.__init__):
        raise TypeError(f"{cls.__name__}.__init__ must work without arguments; read the state of a key in load")
    has_save = cls.save is not base.save
    if saves and not has_save:
        raise TypeError(
            f'{cls.__name__} has saves="{saves}", but no hook: remove the option, or add async def save(self)'
        )
    if saves == "after_each_call" and is_stored:
        raise TypeError(f'{cls.__name__} has saves="after_each_call": {_STORED_SAVES}')

    methods: dict[str, Method] = {}
    for name in dir(cls):
        function = inspect.getattr_static(cls, name)
        if name.startswith("_") or name in hooks + reserved or not inspect.isfunction(function):
            continue
        type_arguments = arguments_of(cls, next(owner for owner in cls.__mro__ if name in vars(owner)))
        found = Method(f"{cls.__name__}.{name}", function, _inherit_options(cls.__mro__, name, saves), type_arguments)
        if twin := next((other for other in methods if other.lower() == name.lower()), None):
            raise TypeError(f"{found.title} and {twin} differ only in case: rename one of them")
        if found.options.save and is_stored:
            raise TypeError(f"{found.title} has save=True: remove it, because each call of a stored class commits")
        if found.options.timer_only and not is_stored:
            raise TypeError(
                f"{found.title} has timer_only=True, but the class has no timers: inherit from limpet.Stored"
            )
        if found.options.save and not has_save:
            raise TypeError(f"{found.title} has save=True, but the class has no hook: add async def save(self)")
        methods[name] = found
    if not methods and not has_ports:
        raise TypeError(f"{cls.__name__} has no method to call: add a public async method")
    if has_save and not saves and not all(one.options.save or one.options.shared for one in methods.values()):
        advice = _STORED_SAVES if is_stored else _STATEFUL_SAVES
        raise TypeError(f"{cls.__name__} has the hook save, but doesn't say when it saves: {advice}")
    return methods


def _accepts_only_self(function: Callable[..., Any]) -> bool:
    try:
        signature_of(function).bind(None)
    except TypeError:
        return False
    return True
