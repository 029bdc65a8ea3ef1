"""Ordinary programs that meet the libraries' guesses about stored state, with their results.

Each language has one program with a class for each row: state_program.py, state_program/main.go, and
sdk/typescript/test/programs/state.mjs. A program runs its worker and its calls in one process, so that it can change
its own global objects between two calls. Its argument is "fake" or "nodes", and CLASS_SUFFIX ends the names of its
classes. It reads a JSON list from each line of its input, and prints "answer" and a JSON value:

    ["call", CLASS, KEY, METHOD]   the result, or the code of the error
    ["update", CLASS]              lets the program change the global object that this class uses
    ["leave", CLASS, KEY]          only for a fake: the key leaves the worker
    ["import", CLASS, KEY, STATE]  only for a fake: the key gets this state

A row's steps are "KEY.METHOD", "KEY leaves" and "update". Its result has the results of the methods that return one,
the codes of the errors, and a last item "warning" if the worker has logged one warning with the row's `warns_of`.
"""

from dataclasses import dataclass

REFUSED = "limpet.bad_state"


@dataclass(frozen=True)
class Row:
    cls: str
    steps: str
    results: dict[str, list]  # by language; a language without a result can't express the program
    stored: dict | None = None  # the state that the key "ann" has at the start
    warns_of: str = ""


def in_all_languages(result):
    return dict.fromkeys(("python", "typescript", "go"), result)


TABLE = {
    # The default of `access` has the member "everyone". The stored key lacks it, with no trace of the deletion.
    "a deleted nested default stays deleted": Row(
        "document",
        "ann.view, ann.view, ann leaves, ann.view",
        stored={"access": {"ann": "write"}, "views": 0},
        warns_of="state.access.everyone",
        results={"python": [["ann"]] * 3, "typescript": [["ann"]] * 3 + ["warning"], "go": [["ann"]] * 3},
    ),
    "a nested default that a method deletes stays deleted": Row(
        "document",
        "bob.view, bob.hide, bob leaves, bob.view",
        warns_of="state.access.everyone",
        results=in_all_languages([["everyone"], []]),
    ),
    # `upgrade` assigns a shallow copy of a global plan, and the program adds a feature to the plan's list.
    "a plan gets a feature between calls": Row(
        "account",
        "ann.upgrade, update, bob.upgrade, ann.upgrade, ann leaves, update, cat.upgrade",
        results=in_all_languages([["f0"], ["f0", "f1"], ["f0", "f1"], ["f0", "f1", "f2"]]),
    ),
    # `add` appends the product itself, which the catalogue has got only after the worker's first call. The class has
    # a hook, so its instances may keep references into their state.
    "a price changes between calls": Row(
        "cart",
        "ann.look, update, ann.add, update, ann.look, bob.add, ann.add, ann leaves, update, cat.add, ann.add",
        results=in_all_languages([[], [1], [1], [2], [1, 2], [3], [1, 2, 3]]),
    ),
    # `take` assigns a global map. Go can't tell the program's new entry from an entry that bob's own call has added.
    "a map gets an entry between calls": Row(
        "exchange",
        "ann.take, update, bob.take, bob.take, cat.take",
        results={"python": [1, 2, 2, 2], "typescript": [1, 2, 2, 2], "go": [1, REFUSED, 2, 2]},
    ),
    # `wait` assigns the global rates, and waits until a background task has updated them. `take` only assigns them.
    "a refresher updates rates during a call, and the key leaves": Row(
        "quote",
        "ann.wait, bob.take, ann leaves, bob.take, update, cat.take",
        results={"python": [2, REFUSED, 2, 3], "typescript": [2, REFUSED, 2, 3], "go": [2, 2, 2, 3]},
    ),
    "a refresher updates rates during a call, and again later": Row(
        "offer",
        "ann.wait, update, bob.take, cat.take",
        results=in_all_languages([2, 3, 3]),
    ),
    # `clear` assigns a new list, and keeps it in a global map too. `write` appends x through the state, and then
    # prepends y through the map.
    "a global map has a reference to a new list": Row(
        "notes",
        "ann.clear, ann.write",
        warns_of="state.lines",
        results={"python": [["y", "x"]], "typescript": [["x", "y"], "warning"], "go": [["y", "x"]]},
    ),
    # `clear` assigns a global empty list. The next row's class only adds comments that look like code.
    "a reset assigns a constant": Row(
        "basket",
        "ann.clear, ann.add, bob.clear, bob.add",
        results=in_all_languages([["ann"], ["bob"]]),
    ),
    "a reset assigns a constant, beside comments": Row(
        "commented",
        "ann.clear, ann.add, bob.clear, bob.add",
        results=in_all_languages([["ann"], ["bob"]]),
    ),
    # `reap` starts a process, and waits for it. Then it asks whether a wait for any child would block.
    "a method waits until no child is left": Row(
        "parent",
        "ann.reap",
        results={"python": ["no child"], "go": ["no child"]},
    ),
}
