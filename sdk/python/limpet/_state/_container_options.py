"""Keeps the options that JSON lacks: `maxlen` of a deque, and the factory of a defaultdict.

An option comes from a validator, or else from the field `OPTIONS_FIELD`, or else from the declared default.
Earlier releases have written that field for the options that methods had set. It stays as long as a container has one
of its options, but gets no new option. It has pairs of a path and a recipe. In a path, null stands for all items. A
recipe is a `maxlen`, or describes the product of a factory:

    [[["recent", null], 3], [["credit"], ["value", 100]], [["queues"], ["deque", 5]]]
"""

import contextlib
import functools
import json
import types
import weakref
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Container
from dataclasses import dataclass
from typing import Any

from pydantic_core import to_json

from limpet._errors import StateError
from limpet._state._objects import (
    PLAIN_TYPES,
    Path,
    Place,
    code_of,
    find_part,
    find_places,
    name_of,
    parts_of,
    path_of,
    pattern_of,
    shape_of,
)

OPTIONS_FIELD = "$limpet.options"
Containers = dict[Path, tuple[Place, Any]]  # each deque and defaultdict, and the same one with its declared option

_CONTAINER_TYPES: dict[str, Any] = {cls.__name__: cls for cls in (list, dict, set, Counter, deque, defaultdict)}
_exceeded_limits: dict[int, int] = {}  # by the ID of a deque that has had more items than its limit


@dataclass(frozen=True, eq=False)
class _StoredFactory:
    """The factory that a recipe describes."""

    kind: str
    argument: Any

    def __call__(self) -> Any:
        if self.kind == "value":
            return self.argument
        _set_option(product := _CONTAINER_TYPES[self.kind](), _option_from(self.argument))
        return product


def settle_options(
    state: Any, containers: Containers, find_fixed: Callable[[], Container[Path]], stored: bytes = b""
) -> bytes:
    """Gives the containers the options that they would have after a reload, and returns the new `OPTIONS_FIELD`.

    `stored` is the old field, and `find_fixed` returns the paths whose options a validator sets. It raises `StateError`
    for an option that a reload would lose.
    """
    known = _find_recipes(stored)
    recipes: dict[Path, dict[Path, Any]] = defaultdict(dict)
    options = {}
    for path, (place, read) in containers.items():
        option, declared, recipe = _option_of(place[0]), _option_of(read), None
        if option is None or _are_alike(option, declared) or path in find_fixed():
            options[path] = declared
        elif (recipe := _recipe_of(option)) not in known or not _fits(recipe, read):
            raise StateError(_describe_lost_option(place, declared))
        recipes[pattern_of(place)][path] = recipe
    set_options(state, options)
    entries: dict[Path, Any] = {}
    for pattern, by_path in recipes.items():
        is_uniform = len(set(map(repr, by_path.values()))) == 1
        entries |= {pattern: by_path.popitem()[1]} if is_uniform else by_path
    texts = sorted(_dump(entry) for entry in entries.items() if entry[1] is not None)
    return b"[%b]" % b",".join(texts) if texts else b""


def _find_recipes(field: bytes) -> list[Any]:
    """Returns the recipes in a stored field, and the recipes for the products of its factories."""
    recipes = []
    with contextlib.suppress(ValueError, TypeError):  # an import can have any value
        recipes = [recipe for _, recipe in json.loads(field or b"[]")]
    for recipe in recipes:
        if isinstance(recipe, list) and recipe[:1] != ["value"]:
            recipes += recipe[1:]
    return [recipe for recipe in recipes if recipe is not None]


def find_options(state: Any) -> dict[Path, Any]:
    places = find_places(state).values()
    return {path_of(place): _option_of(place[0]) for place in places if isinstance(place[0], deque | defaultdict)}


def find_chosen_options(state: Any) -> set[Path]:
    return {path for path, option in find_options(state).items() if _is_chosen(option)}


def set_options(state: Any, options: dict[Path, Any]) -> None:
    for path, option in options.items():
        current = _option_of(value := find_part(state, path))
        # A factory such as `lambda: self.start` must not give way to its twin, which reads another copy of the state.
        if not callable(option) or not _are_alike(current, option):
            _set_option(value, option)


def have_same_option(ours: Any, theirs: Any) -> bool:
    return not isinstance(ours, deque | defaultdict) or _are_alike(_option_of(ours), _option_of(theirs))


def _describe_lost_option(place: Place, declared: Any) -> str:
    is_deque = isinstance(place[0], deque)
    if not is_deque and _is_chosen(declared):
        return (
            f"{name_of(path_of(place))} has another factory than its type, and would lose it: empty it with "
            f"{code_of(place)}.clear(), or use one named function as the factory in both places"
        )
    option, new, converted = (
        ("maxlen", f"deque(maxlen={_option_of(place[0])})", f"deque(d, maxlen={_option_of(place[0])})")
        if is_deque
        else ("factory", "defaultdict(FACTORY)", "defaultdict(FACTORY, d)")
    )
    return (
        f"{name_of(path_of(place))} has a {option} that its type doesn't declare, and would lose it: give the field "
        f"default_factory=lambda: {new}, or give an item the type Annotated[..., AfterValidator(lambda d: {converted})]"
    )


def apply_stored_options(state: Any, field: bytes, fixed: Container[Path]) -> None:
    with contextlib.suppress(ValueError, TypeError, LookupError, OverflowError):  # an import can have any value
        recipes = {_dump(path): recipe for path, recipe in json.loads(field)}
        for place in find_places(state).values():
            if isinstance(value := place[0], deque | defaultdict):
                recipe = recipes.get(_dump(path_of(place)), recipes.get(_dump(pattern_of(place))))
                if recipe is not None and path_of(place) not in fixed and _fits(recipe, value):
                    _set_option(value, _option_from(recipe))


def _fits(recipe: Any, read: Any) -> bool:
    """Compares a recipe with a decoded container, because new code can declare another type of items."""
    if isinstance(read, deque):
        return isinstance(recipe, int)
    if not isinstance(recipe, list) or read.default_factory is None:
        return isinstance(recipe, list)
    kind = type(_product_of(read.default_factory))
    return bool(recipe[0] == ("value" if kind in PLAIN_TYPES else kind.__name__))


def _dump(value: Any) -> bytes:
    return to_json(value, serialize_unknown=True)


def _option_of(value: Any) -> Any:
    if isinstance(value, deque):
        return _exceeded_limits.get(id(value), value.maxlen)
    return getattr(value, "default_factory", None)


def _set_option(value: Any, option: Any) -> None:
    if isinstance(value, defaultdict):
        value.default_factory = option
    elif isinstance(value, deque):
        # A stored deque can be longer than its limit. Either end can have the newest items, so all are kept.
        maxlen = None if option is None else max(option, len(value))
        if id(value) in _exceeded_limits:
            _exceeded_limits[id(value)] = option
        elif maxlen != option:
            _exceeded_limits[id(value)] = option
            weakref.finalize(value, _exceeded_limits.pop, id(value))
        if maxlen != value.maxlen:
            deque.__init__(value, list(value), maxlen)


def _are_alike(ours: Any, theirs: Any) -> bool:
    """Compares options. A default or a validator can create its factory anew for each state."""
    if ours is theirs or type(ours) is not type(theirs):
        return ours is theirs
    if isinstance(ours, functools.partial):
        return _are_alike(ours.func, theirs.func) and (ours.args, ours.keywords) == (theirs.args, theirs.keywords)
    if isinstance(ours, types.FunctionType):  # two closures of one definition, with equal variables
        variables = [(one.__closure__, one.__defaults__, one.__kwdefaults__) for one in (ours, theirs)]
        return ours.__code__ is theirs.__code__ and variables[0] == variables[1]
    if hasattr(ours, "__self__"):
        return bool((ours.__qualname__, ours.__self__) == (theirs.__qualname__, theirs.__self__))
    return bool(ours == theirs)


def _recipe_of(option: Any) -> Any:
    """Returns None for a factory of the program."""
    if isinstance(option, _StoredFactory):
        return [option.kind, option.argument]
    return option if isinstance(option, int) else None


def _option_from(recipe: Any) -> Any:
    return _StoredFactory(*recipe) if isinstance(recipe, list) else recipe


def restore_options(value: Any, defaults: list[Any], visited: set[int]) -> None:
    """Changes a decoded value in place. `defaults` has the declared values for its place, the outermost first."""
    if (shape := shape_of(value)) is None or id(value) in visited:
        return
    visited.add(id(value))
    defaults = [default for default in defaults if type(default) is type(value)]
    if defaults and isinstance(value, deque | defaultdict):
        option = _option_of(defaults[0])
        if option is not None and not _is_chosen(_option_of(value)):
            _set_option(value, option)
    parts = {name: part for name, part in parts_of(value, shape).items() if type(part) not in PLAIN_TYPES}
    declared = [parts_of(default, shape) for default in defaults]
    cls: Any = type(value)
    for name, part in parts.items():
        if shape_of(part) is None:
            continue
        inner = [members[name] for members in declared if name in members]
        if shape.kind in ("model", "dataclass"):
            inner.append(_default_of(cls, name))
        elif isinstance(value, defaultdict) and (
            isinstance(part, deque | defaultdict) or not _may_change_state(value.default_factory)
        ):
            inner.append(_product_of(value.default_factory))
        restore_options(part, inner, visited)


def _is_chosen(option: Any) -> bool:
    """pydantic itself chooses no limit, and a class or one of its own functions as the factory."""
    return not isinstance(option, type | None) and not str(getattr(option, "__module__", "")).startswith("pydantic.")


def _may_change_state(factory: Any) -> bool:
    return hasattr(factory, "__self__") or bool(getattr(factory, "__closure__", None))


@functools.lru_cache(maxsize=1000)
def _default_of(cls: Any, name: str) -> Any:
    fields = getattr(cls, "model_fields", None) or getattr(cls, "__dataclass_fields__", {})
    if (field := fields.get(name)) is None:
        return None
    if hasattr(field.default, "get_default"):  # pydantic's Field in a dataclass
        field = field.default
    return _product_of(field.default_factory) if callable(field.default_factory) else field.default


def _product_of(factory: Any) -> Any:
    with contextlib.suppress(Exception):  # the factory may need the other fields, or lack a hash
        return _call_once(factory)
    return None


@functools.lru_cache(maxsize=1000)
def _call_once(factory: Any) -> Any:
    return factory()
