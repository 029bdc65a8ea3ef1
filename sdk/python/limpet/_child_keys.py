"""The keys by which a later attempt finds the calls that an earlier attempt has made to other keys.

A key is `POSITION-HASH` in a method, and `STEP_ID-POSITION-HASH` in a step. The hash covers the called key and the
argument. The key of a hook's call is `hook-UUID`. These forms must stay the same in all releases, because an
attempt can be repeated after an upgrade.

The position counts all calls of the method or step, so it changes if parallel branches make their calls in another
order. So an attempt first loads the existing keys. Among equal calls, each call then takes the lowest existing position
that this attempt hasn't used. If there is none, it takes a new position above them.

A step with `retry` is the same work, so each execution of its function begins at the lowest positions again, and finds
the calls of the earlier executions. Calls of shared methods only read, so their positions go on, and a step can poll.
"""

import bisect
import hashlib
import re
import threading
from collections import defaultdict
from collections.abc import Iterable

from limpet._call import Request
from limpet._task import ChildKey, EarlierCalls, Scope, StepScope

_KEY = re.compile(r"((?:[0-9a-f-]{36}-)?)(\d{1,18})-([0-9a-f]{32})")
_positions_lock = threading.Lock()  # `limpet.blocking` makes its calls in another thread


def hash_call(request: Request) -> str:
    return hashlib.sha256(request.identity().encode()).hexdigest()[:32]


def step_id_in(key: str) -> str:
    """Returns the ID of the step that has made a call, or "" if no step has made it."""
    return match[1].removesuffix("-") if (match := _KEY.fullmatch(key)) else ""


def is_of_hook(key: str) -> bool:
    """Nodes omit these keys, except for those of 0.4.0, which are only a UUID."""
    return bool(re.fullmatch(r"(hook-)?[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", key))


def index_calls(children: Iterable[ChildKey]) -> EarlierCalls:
    """Ignores the keys of hooks and of the published SDK."""
    positions = defaultdict(list)
    for workflow, key, *_ in children:
        if match := _KEY.fullmatch(key):
            positions[match[1], _name_call(workflow, match[3])].append(int(match[2]))
    return {call: sorted(found) for call, found in positions.items()}


def claim_key(scope: Scope, position: int, workflow: str, request: Request) -> tuple[str, bool]:
    """Returns the key for a call of a method or step, and whether the key exists already.

    `position` comes from the scope's `next_position`.
    """
    assert scope.task
    prefix = f"{scope.step_id}-" if isinstance(scope, StepScope) else ""
    call = _name_call(workflow, digest := hash_call(request))
    if not prefix and (prefix, call) not in scope.task.earlier_calls:  # a method runs only once in an attempt
        return f"{position}-{digest}", False
    with _positions_lock:
        earlier = scope.task.earlier_calls.setdefault((prefix, call), [])
        used = scope.used_positions.get(call, -1)
        unused = bisect.bisect_right(earlier, used)
        if not (exists := unused < len(earlier)):
            earlier.append(max(position, used + 1))
        position = scope.used_positions[call] = earlier[unused]
        if isinstance(scope, StepScope) and request.method.options.shared:
            scope.passed_positions[call] = position
    return f"{prefix}{position}-{digest}", exists


def _name_call(workflow: str, digest: str) -> str:
    return f"{workflow.lower()}/{digest}"
