"""Keeps the options that JSON lacks: `maxlen` of a deque, and the factory of a defaultdict.

An option comes from a validator, or else from the field `OPTIONS_FIELD`, or else from the declared default.
That field has pairs of a path and a recipe.
In a path, null stands for all items. A recipe is a `maxlen`, or describes the product of a factory:

    [[["recent", null], 3], [["credit"], ["value", 100]], [["queues"], ["deque", 5]]]
"""

import collections
import contextlib
import dis
import functools
import inspect
import json
import math
import weakref
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Container
from typing import Any

from pydantic_core import to_json

from limpet._state._objects import (
    PLAIN_TYPES,
    Path,
    Place,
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


def settle_options(
    state: Any, containers: Containers, find_fixed: Callable[[], Container[Path]], *, can_store: bool, may_reset: bool
) -> tuple[bytes, list[Place]]:
    """Returns the value for `OPTIONS_FIELD`, and the places whose options can't be stored.

    `find_fixed` returns the paths whose options a validator sets.
    With `may_reset`, the containers get the options that they would have after a reload.
    """
    recipes: dict[Path, dict[Path, Any]] = defaultdict(dict)
    options, lost = {}, []
    for path, (place, read) in containers.items():
        option, declared, recipe = _option_of(place[0]), _option_of(read), None
        if option is None:
            option = declared if may_reset or isinstance(read, deque) else None
        elif not _are_alike(option, declared):
            recipe = _recipe_of(option)
            is_declared = recipe is not None and repr(recipe) == repr(_recipe_of(declared))  # == takes 0.0 for 0
            if is_declared or path in find_fixed():
                recipe = None
            elif not can_store or not _fits(recipe, read):
                recipe = None
                lost.append(place)
            if may_reset:
                option = declared if recipe is None else _option_from(recipe)
        recipes[pattern_of(place)][path] = recipe
        options[path] = option
    set_options(state, options)
    entries: dict[Path, Any] = {}
    for pattern, by_path in recipes.items():
        is_uniform = len(set(map(repr, by_path.values()))) == 1
        entries |= {pattern: by_path.popitem()[1]} if is_uniform else by_path
    texts = sorted(_dump(entry) for entry in entries.items() if entry[1] is not None)
    return b"[%b]" % b",".join(texts) if texts else b"", lost


def find_options(state: Any) -> dict[Path, Any]:
    places = find_places(state).values()
    return {path_of(place): _option_of(place[0]) for place in places if isinstance(place[0], deque | defaultdict)}


def find_chosen_options(state: Any) -> set[Path]:
    return {path for path, option in find_options(state).items() if _is_chosen(option)}


def set_options(state: Any, options: dict[Path, Any]) -> None:
    for path, option in options.items():
        current = _option_of(value := find_part(state, path))
        # A factory such as `lambda: self.start` must not give way to its twin, which reads another copy of the state.
        is_twin = callable(option) and _code_of(current) == _code_of(option)
        if not is_twin or (current is not option and _recipe_of(option)):
            _set_option(value, option)


def _code_of(factory: Any) -> Any:
    return getattr(factory, "__code__", factory.__qualname__ if hasattr(factory, "__self__") else factory)


def describe_lost_option(place: Place, when: str) -> str:
    is_deque = isinstance(place[0], deque)
    option, code = ("maxlen", "deque(d, maxlen=N)") if is_deque else ("factory", "defaultdict(FACTORY, d)")
    advice = f"declare it in the field's default, or for items with Annotated[..., AfterValidator(lambda d: {code})]"
    return f"{name_of(path_of(place))} loses its {option} {when}: {advice}"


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
    declared = _recipe_of(read.default_factory) if read.default_factory else recipe
    return isinstance(recipe, list) and declared is not None and declared[0] == recipe[0]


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
    names = ("__code__", "__closure__", "__defaults__") if hasattr(ours, "__code__") else ("func", "args", "keywords")
    return bool(ours == theirs) or all(getattr(ours, name, ours) == getattr(theirs, name, theirs) for name in names)


def _recipe_of(option: Any) -> Any:
    """Returns None for a factory, unless it always returns the same scalar or an empty container."""
    if option is None or isinstance(option, int):
        return option
    with contextlib.suppress(Exception):  # the user's factories can raise anything, or refer to themselves
        if _is_constant(option):
            kind = type(product := option())
            is_finite_float = kind is float and math.isfinite(product)
            if kind in (str, int, bool, type(None)) or is_finite_float:
                return ["value", product]
            inner = _recipe_of(_option_of(product))
            loses_option = inner is None and _option_of(product) is not None
            if kind in _CONTAINER_TYPES.values() and not product and not loses_option:
                return [kind.__name__, inner]
    return None


def _is_constant(code: Any) -> bool:
    """Reports whether code uses only scalars and the classes of containers, and so no clock or counter."""
    if isinstance(code, functools.partial):
        return code.func is _produce or all(map(_is_constant, [code.func, *code.args, *code.keywords.values()]))
    if inspect.isfunction(code):
        if any(step.opname.startswith(("STORE", "IMPORT")) for step in dis.get_instructions(code)):
            return False
        if any(inspect.iscode(inner) and inner.co_name != "<lambda>" for inner in code.__code__.co_consts):
            return False  # getclosurevars misses the names in a generator
        used = inspect.getclosurevars(code)
        values = [*used.nonlocals.values(), *used.globals.values(), *used.builtins.values(), *(code.__defaults__ or ())]
        return not code.__kwdefaults__ and code not in values and all(map(_is_constant, values))
    return type(code) in PLAIN_TYPES or code in (collections, *PLAIN_TYPES, *_CONTAINER_TYPES.values())


def _option_from(recipe: Any) -> Any:
    return functools.partial(_produce, *recipe) if isinstance(recipe, list) else recipe


def _produce(kind: str, argument: Any) -> Any:
    if kind == "value":
        return argument
    _set_option(product := _CONTAINER_TYPES[kind](), _option_from(argument))
    return product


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
