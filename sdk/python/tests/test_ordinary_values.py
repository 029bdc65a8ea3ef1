"""Checks the table of tests/releases with a fake cluster, and the warnings and errors for values that change."""

import asyncio
import importlib.util
import math
import sys
from pathlib import Path
from typing import Any

import limpet
import pytest
from limpet.testing import FakeCluster
from pydantic import BaseModel

spec = importlib.util.spec_from_file_location("table", Path(__file__).parents[3] / "tests/releases/values.py")
table = sys.modules["table"] = importlib.util.module_from_spec(spec)
spec.loader.exec_module(table)

# A fake cluster passes the method's exception on, so that a test shows its traceback.
CASES = [case for case in table.cases() if case.name != "cause of an error"]


def warnings_in(caplog: pytest.LogCaptureFixture, text: str = "changes on its way") -> list[str]:
    return [message for message in caplog.messages if text in message]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
async def test_outcome_and_warning(case: Any, caplog: pytest.LogCaptureFixture) -> None:
    async with FakeCluster(table.app):
        got, error = await table.outcome_of(case)
        if ":" in case.name:  # a value, whose second call must not warn again
            await table.outcome_of(case)
    assert got == case.want, error
    assert len(warnings_in(caplog)) == case.warns, caplog.messages
    assert table.HIDDEN not in error + caplog.text


class Wallet(BaseModel):
    card: table.Card | None = None
    owner: table.User | None = None
    login: table.Login | None = None


CHANGING = {
    "card": table.Card(number=table.HIDDEN),
    "owner": table.Account(name="ann"),
    "login": table.Login(password=table.HIDDEN),
}


@pytest.mark.parametrize("place", ["state", "timer"])
@pytest.mark.parametrize("name", CHANGING)
async def test_stored_value_must_not_change_and_its_error_hides_it(place: str, name: str) -> None:
    app = limpet.App()

    @app.stateful()
    class Shop(limpet.Stored[Wallet]):
        async def keep(self) -> None:
            if place == "state":
                setattr(self.state, name, CHANGING[name])
            else:
                self.timer("later", after="1h").charge(Wallet(**{name: CHANGING[name]}))

        async def charge(self, wallet: Wallet) -> None: ...

    async with FakeCluster(app):
        with pytest.raises(limpet.CallError, match=rf"\.{name}") as failure:
            await Shop.key("k").keep()
    assert table.HIDDEN not in failure.value.reason


async def test_streamed_value_is_converted_but_an_event_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    app = limpet.App()

    @app.stateful()
    class Meter(limpet.Stored):
        async def first(self) -> None:
            await self.stream([math.nan])
            await self.stream({"other": math.inf})

        async def second(self) -> None:
            await self.stream([math.nan])
            self.publish([math.nan])

    async with FakeCluster(app):
        assert [chunk.value async for chunk in await limpet.start(Meter.key("k").first)] == [[None], {"other": None}]
        with pytest.raises(limpet.CallError, match=r"value\.0 is not a finite"):
            await Meter.key("k").second()
    assert [len(warnings_in(caplog, f"of Meter.{name} changes")) for name in ("first", "second")] == [1, 1]


async def test_text_of_a_reader_between_calls_reaches_no_call() -> None:
    async with FakeCluster(table.app) as cluster:
        key = table.Habits.key("k")
        call = await limpet.start(key.run, "a")
        await call.result()
        output: asyncio.Queue[str] = cluster.instance(table.Habits, "k").output
        output.put_nowait("between")
        await output.join()
        assert [chunk.text async for chunk in call] == ["a"]
        assert await table.text_of(key.run, "b") == "b"


def test_override_warns_if_it_inherits_retries_or_a_timeout(caplog: pytest.LogCaptureFixture) -> None:
    class Base(limpet.Stateful):
        @limpet.method(retries=2)
        async def retried(self) -> None: ...

        @limpet.method(timeout="5m")
        async def slow(self) -> None: ...

        @limpet.method(retries=2)
        async def confirmed(self) -> None: ...

        @limpet.method(retries=2)
        async def kept(self) -> None: ...

        @limpet.method(shared=True)
        async def shared(self) -> None: ...

    @limpet.App().stateful()
    class Child(Base):
        async def retried(self) -> None: ...

        async def slow(self) -> None: ...

        @limpet.method(retries=2)
        async def confirmed(self) -> None: ...

        async def shared(self) -> None: ...

    assert [message.partition(" from")[0] for message in warnings_in(caplog, "inherits")] == [
        'Child.retried inherits retries=2, timeout="60s"',
        'Child.slow inherits retries=0, timeout="300s"',
    ]
