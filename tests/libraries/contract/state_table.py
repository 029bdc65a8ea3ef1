"""Ordinary programs that put global objects into their stored state, or change its shape, with their results.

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
    # If the state has no cart, `add` assigns a global one, which is empty. It then adds the key, and returns the items.
    "a second key can't take the first key's object": Row(
        "starter",
        "ann.add, bob.add, ann.view, bob.view, ann leaves, cat.add, ann.view",
        results=in_all_languages([["ann"], REFUSED, ["ann"], [], REFUSED, ["ann"]]),
    ),
    # The same, but `fail` raises an error with the code "declined" after it has added the key.
    "the object of a failed call can't be taken": Row(
        "basket",
        "ann.fail, bob.add, ann.view, bob.view",
        results=in_all_languages(["declined", REFUSED, [], []]),
    ),
    # `upgrade` assigns a global plan, and returns its features. No code changes the plan.
    "an unchanged global object belongs to one key too": Row(
        "account",
        "ann.upgrade, bob.upgrade, ann.view, bob.view",
        results=in_all_languages([["f0"], REFUSED, ["f0"], []]),
    ),
    "a shallow copy shares its list": Row(
        "shallow",
        "ann.upgrade, bob.upgrade",
        results=in_all_languages([["f0"], REFUSED]),
    ),
    # The program adds the feature "f1" to the plan.
    "a deep copy belongs to its key": Row(
        "copier",
        "ann.upgrade, update, bob.upgrade, ann.view",
        results=in_all_languages([["f0"], ["f0", "f1"], ["f0"]]),
    ),
    "keys can share a deeply frozen object": Row(
        "frozen",
        "ann.upgrade, bob.upgrade, ann.view",
        results={"python": [["f0"]] * 3, "typescript": [["f0"]] * 3},
    ),
    # `take` assigns global rates, whose only rate the program raises from 1. `view` reads the state, and `peek` reads
    # the global object.
    "a change between calls is discarded, and the global object keeps it": Row(
        "quote",
        "ann.take, update, ann.view, ann.peek",
        results=in_all_languages([1, 1, 2]),
    ),
    # `begin` appends a new note, which the instance keeps too. `write` adds "x" to its text through the instance.
    "a reference to a new item reaches the state": Row(
        "notes",
        "ann.begin, ann.write, ann.write, ann leaves, ann.view",
        results=in_all_languages([["xx"]]),
    ),
    # `fail` adds "y" in the same way, and fails with the code "declined". A new instance takes the last note.
    "a write through the instance is stored after a rollback": Row(
        "notes",
        "bob.begin, bob.write, bob.fail, bob.write, bob leaves, bob.view",
        results=in_all_languages(["declined", ["xx"]]),
    ),
    # `link` appends a new note, and assigns it to a second field too.
    "two places can't have one object": Row(
        "linked",
        "ann.link, ann.view",
        results=in_all_languages([REFUSED, []]),
    ),
    # `reap` starts a process, and waits for it. Then it asks whether a wait for any child would block.
    "a method waits until no child is left": Row(
        "parent",
        "ann.reap",
        results={"python": ["no child"], "go": ["no child"]},
    ),
}
