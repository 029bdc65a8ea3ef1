"""Only the timers of its key can call a method with `timer_only`."""

from typing import Any

import limpet
import pytest
from limpet._call import declaration_of
from limpet._cluster import _workflows
from limpet._wire.messages import rpc
from limpet.testing import FakeCluster

REFUSAL = "only the timers of its key can call this method"


class Base(limpet.Stored[dict[str, int]]):
    async def pay(self, cents: int) -> None:
        self.timer("charge").charge(cents)

    async def pay_now(self, cents: int) -> None:
        await self.charge(cents)

    async def pay_elsewhere(self, cents: int) -> None:
        await type(self).key("other").charge(cents)

    @limpet.method(timer_only=True)
    async def charge(self, cents: int) -> None:
        self.state["paid"] = self.state.get("paid", 0) + cents


app = limpet.App()


@app.stateful()
class Order(Base):
    @limpet.method(retries=1)  # an override stays protected
    async def charge(self, cents: int) -> None:
        await super().charge(cents)


async def test_only_timers_and_the_class_itself_can_call_the_method() -> None:
    async with FakeCluster(app) as cluster:
        await Order.key("k").pay(4000)
        with pytest.raises(limpet.ClusterError, match=REFUSAL):
            await Order.key("k").charge(1)
        with pytest.raises(limpet.ClusterError, match=REFUSAL):
            await limpet.start(Order.key("k", idempotency_key="a").charge, 1)
        with pytest.raises(limpet.CallError, match=REFUSAL):
            await Order.key("k").pay_elsewhere(1)
        await Order.key("k").pay_now(20)
        await cluster.advance("1s")
        assert await limpet.read_state(Order, "k") == {"paid": 4020}


async def test_worker_fails_a_call_that_was_queued_before_the_deploy() -> None:
    async with FakeCluster(app):
        transport = declaration_of(Order).transport()
        run_id = transport._start(Order.key("k").charge.request({"input": 1}))
        with pytest.raises(limpet.CallError, match=REFUSAL) as caught:
            await transport.output(run_id)
        assert isinstance(caught.value.__cause__, limpet.NonRetryableError)
        assert await limpet.read_state(Order, "k") is None


@pytest.mark.parametrize("name", ["pay", "charge"])
def test_option_is_registered(name: str) -> None:
    cls = declaration_of(Order).cls
    method = cls.methods[name]
    registration, _ = _workflows.register(cls, _workflows.method_workflow("order", method), method)
    is_set = rpc(registration.method).request.FromString(registration.request).options.timer_only
    assert is_set == (name == "charge")


@pytest.mark.parametrize(
    ("base", "options", "words"),
    [
        (limpet.Stateful, {"timer_only": True}, "inherit from limpet.Stored"),
        (limpet.Stored, {"timer_only": True, "shared": True}, "timer_only=True and shared=True"),
        (limpet.Stored, {"timer_only": True, "at_most_once": True}, "timer_only=True and at_most_once=True"),
        (limpet.Stored, {"timer_only": "yes"}, "timer_only is 'yes'"),
    ],
)
def test_wrong_declaration_is_refused(base: type, options: dict[str, Any], words: str) -> None:
    async def charge(self: Any) -> None: ...

    with pytest.raises((TypeError, ValueError), match=words):
        limpet.App().stateful(type("Order", (base,), {"charge": limpet.method(**options)(charge)}))
