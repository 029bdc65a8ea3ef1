"""The names of steps on the wire, and in messages.

An inner step has the prefix `COUNT:NAME` and NUL for each of its outer steps, the outermost first. Programs can't use
NUL in a name, so no two steps get the same name. The file api/limpet/v1/step_name.go has the node's side.
"""

import uuid

Identity = tuple[str, int]  # the name of a step on the wire, and its count

MAX_DEPTH = 8
_END = "\0"


def split_name(name: str) -> tuple[list[str], str]:
    """Returns the outer steps as COUNT:NAME, and the step's own name."""
    *outer, own = name.split(_END)
    return outer, own


def inner_prefix(identity: Identity) -> str:
    """Returns the text with which the names of all steps inside a step begin."""
    outer, own = split_name(identity[0])
    return _END.join([*outer, f"{identity[1]}:{own}", ""])


def outer_steps(name: str) -> list[Identity]:
    outer, _ = split_name(name)
    parts = [one.partition(":") for one in outer]
    return [(_END.join([*outer[:depth], own]), int(count)) for depth, (count, _, own) in enumerate(parts)]


def make_step_id(call_id: uuid.UUID, identity: Identity) -> str:
    return str(uuid.uuid5(call_id, f"{identity[1]}:{identity[0]}"))


def quote_name(name: str, count: int = 1) -> str:
    """Returns a text such as `'pay' in 'tool' (count 2)`."""
    steps = [(name, count), *reversed(outer_steps(name))]
    return " in ".join(repr(split_name(one)[1]) + (f" (count {number})" if number > 1 else "") for one, number in steps)
