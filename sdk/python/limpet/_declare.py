"""Checks a stateful class, and describes its methods and their JSON."""

import inspect
import json
import typing
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, TypeVar

from hatchet_sdk import NonRetryableError, remove_null_unicode_character
from pydantic import PydanticUserError, TypeAdapter, ValidationError

from limpet import _options

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])

HOOKS = ("load", "save", "close")
_RESERVED = ("key", "fence", "run_id", "context", "stream", "last_call")


@dataclass(frozen=True)
class MethodOptions:
    retries: int = 0
    timeout: timedelta = timedelta(seconds=60)
    save: bool = False


def method(*, retries: int = 0, timeout: _options.Duration = "60s", save: bool = False) -> Callable[[F], F]:
    """Sets the options of a method.

    `timeout` limits each attempt, including `load` and `save`. With `save`, the instance is saved before the caller
    gets the result, and a repeated attempt gets the stored result.
    """
    if not isinstance(save, bool):
        raise ValueError(f"save is {save!r}: must be True or False")
    options = MethodOptions(
        _options.whole_number("retries", retries, 0, 1000), _options.duration("timeout", timeout, 365), save
    )

    def decorate(function: F) -> F:
        if function.__name__.startswith("_") or function.__name__ in HOOKS:
            raise TypeError(f"{function.__qualname__} can't have options: limpet.method is for public methods only")
        vars(function)["_limpet_options"] = options
        return function

    return decorate


class Method:
    """A method that can be called from outside."""

    def __init__(self, title: str, function: Any) -> None:
        self.title = title  # such as Chat.say
        self.name = title.rpartition(".")[2]
        self.options: MethodOptions = getattr(function, "_limpet_options", MethodOptions())
        self.description = inspect.getdoc(function)
        _options.name(f"the name of {title} in lower case", self.name.lower())
        if not inspect.iscoroutinefunction(function):
            raise TypeError(
                f"{title} must be an async def without yield; use self.stream to stream text, "
                "and begin the name of a helper with _"
            )
        signature = inspect.signature(function)
        parameters = list(signature.parameters.values())
        if len(parameters) not in (1, 2) or any(p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD) for p in parameters):
            raise TypeError(f"{title} has the parameters {signature}: must have self, and at most one argument")
        self._signature = signature.replace(parameters=parameters[1:])
        self._parameter = parameters[1] if len(parameters) == 2 else None
        try:
            hints = typing.get_type_hints(function, include_extras=True)
            self._argument = TypeAdapter[Any](hints.get(self._parameter.name, Any) if self._parameter else None)
            self._result = TypeAdapter[Any](hints.get("return", Any))
        except (NameError, PydanticUserError) as error:
            raise TypeError(
                f"the types of {title} must be defined before the class, and pydantic must support them: {error}"
            ) from error

    def encode_argument(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Returns the entry "input" of a run's input, or no entry if the caller has passed no argument."""
        try:
            given = self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"{self.title}: {error}") from None
        return {"input": json.loads(_dump(self._argument, *given.values()))} if given else {}

    def decode_argument(self, run_input: dict[str, Any]) -> Callable[[object], Coroutine[Any, Any, Any]]:
        """Returns a function that calls the method of an instance with the argument in a run's input."""
        value, parameter = run_input.get("input"), self._parameter
        arguments = self._signature.bind_partial()
        if parameter is None:
            if value not in (None, {}):  # many HTTP clients send {} if they have no data
                raise NonRetryableError(f"input is {value!r:.100}: must be absent, as {self.title} has no argument")
        elif "input" in run_input or parameter.default is parameter.empty:
            try:
                arguments.arguments[parameter.name] = self._argument.validate_json(json.dumps(value))
            except ValidationError as error:
                if value is not None or parameter.default is parameter.empty:
                    raise NonRetryableError(f"invalid argument of {self.title}: {_explain('input', error)}") from None
        return lambda instance: getattr(instance, self.name)(*arguments.args, **arguments.kwargs)

    def encode_result(self, result: Any) -> Any:
        """Returns a result as JSON values. It raises now for a result that would fail later, after `save`."""
        output = json.loads(_dump(self._result, result))
        self.decode_result(output)
        if remove_null_unicode_character([output]) != [output]:
            raise ValueError(f"the result of {self.title} contains the character NUL, which the SDK can't send")
        return output

    def decode_result(self, output: Any) -> Any:
        try:
            return self._result.validate_json(json.dumps(output))
        except ValidationError as error:
            raise TypeError(f"invalid result of {self.title}: {_explain('output', error)}") from None


def _dump(adapter: TypeAdapter[Any], value: Any) -> bytes:
    return adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False)


def _explain(root: str, error: ValidationError) -> str:
    problems = []
    for problem in error.errors()[:5]:
        path = ".".join([root, *map(str, problem["loc"])])
        value = "missing" if problem["type"] == "missing" else f"{problem['input']!r:.100}"
        problems.append(f"{path} is {value}: {problem['msg']}")
    return "; ".join(problems)


@dataclass(frozen=True, eq=False)
class Class:
    """A stateful class with its options. The name has no namespace."""

    type: type[Any]
    name: str
    max_keys: int | None
    idle: timedelta | None
    age: timedelta | None
    methods: dict[str, Method] = field(repr=False)

    def workflow_name(self, method: Method) -> str:
        return f"{self.name}.{method.name.lower()}"


def find_methods(cls: type[Any], base: type[Any]) -> dict[str, Method]:
    """Checks a subclass of base, which is Stateful, and returns its public methods by name."""
    for name in _RESERVED:
        if inspect.getattr_static(cls, name, None) is not vars(base).get(name):
            raise TypeError(f"{cls.__name__}.{name} needs another name: limpet uses {', '.join(_RESERVED)}")
    for name in HOOKS:
        if not inspect.iscoroutinefunction(getattr(cls, name)) or not _accepts_only_self(getattr(cls, name)):
            raise TypeError(f"{cls.__name__}.{name} must be declared as async def {name}(self)")
    if not _accepts_only_self(cls.__init__):
        raise TypeError(f"{cls.__name__}.__init__ must work without arguments; read the state of a key in load")

    methods: dict[str, Method] = {}
    for name in dir(cls):
        function = inspect.getattr_static(cls, name)
        if name.startswith("_") or name in HOOKS + _RESERVED or not inspect.isfunction(function):
            continue
        found = Method(f"{cls.__name__}.{name}", function)
        if twin := next((other for other in methods if other.lower() == name.lower()), None):
            raise TypeError(f"{found.title} and {twin} differ only in case: rename one of them")
        if found.options.save and cls.save is base.save:
            raise TypeError(f"{found.title} has save=True, but the class has no hook: add async def save(self)")
        methods[name] = found
    if not methods:
        raise TypeError(f"{cls.__name__} has no method to call: add a public async method")
    return methods


def _accepts_only_self(function: Callable[..., Any]) -> bool:
    try:
        inspect.signature(function).bind(None)
    except TypeError:
        return False
    return True
