"""A stored class whose methods run the functions that a test passes."""

import contextlib
import inspect
import json
from collections.abc import AsyncIterator, Callable
from typing import Any

import limpet
import pytest
from limpet._call import declaration_of
from limpet.testing import FakeCluster

Action = Callable[[Any], Any]


class Keys:
    def __init__(self, cluster: FakeCluster, cls: Any, actions: list[Action]) -> None:
        self.cluster, self.cls, self._actions = cluster, cls, actions

    async def run(self, action: Action, key: str = "ann", method: str = "run") -> Any:
        """Passes the instance to the action, and returns the action's result without sending it as JSON."""
        results = []

        async def record(instance: Any) -> None:
            result = action(instance)
            results.append(await result if inspect.isawaitable(result) else result)

        self._actions.append(record)
        await getattr(self.cls.key(key), method)(len(self._actions) - 1)
        return results.pop()

    async def do(self, code: str, key: str = "ann", method: str = "run", **names: Any) -> None:
        await self.run(lambda instance: exec(code, {"self": instance, **names}), key, method)

    async def refusal(self, code: str, key: str = "ann", **names: Any) -> str:
        with pytest.raises(limpet.CallError) as caught:
            await self.do(code, key, **names)
        assert caught.value.code == "limpet.bad_state", caught.value.reason
        return caught.value.reason

    async def fail(self, code: str, key: str = "ann", **names: Any) -> None:
        with pytest.raises(limpet.CallError, match="ZeroDivisionError"):
            await self.do(f"{code}; 1 / 0", key, **names)

    async def reload(self, key: str = "ann") -> None:
        await self.cluster.release(self.cls, key)

    def stored(self, key: str = "ann") -> dict[str, Any]:
        row = self.cluster._store.get((declaration_of(self.cls).cls, key))
        return {name: json.loads(value) for name, value in row.fields.items()}


@contextlib.asynccontextmanager
async def keys_of(state_type: Any, stored: Any = None, **members: Any) -> AsyncIterator[Keys]:
    """`stored` is the JSON of the key "ann". `members` other than `saves` become attributes of the class."""
    app = limpet.App()
    actions: list[Any] = []

    class Base(limpet.Stored[state_type]):
        async def close(self) -> None:
            """With a hook, the fake reloads the state only when the test asks for it."""

        async def run(self, index: int) -> None:
            await actions[index](self)

        @limpet.method(shared=True)
        async def peek(self, index: int) -> None:
            await actions[index](self)

    options = {"saves": members.pop("saves")} if "saves" in members else {}
    cls: Any = app.stateful(**options)(type("Thing", (Base,), members))
    async with FakeCluster(app) as cluster:
        if stored:
            await cluster.set_state(cls, "ann", stored)
        yield Keys(cluster, cls, actions)
