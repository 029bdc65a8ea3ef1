"""Continues the histories that releases have stored. In the commit of a release, `python FILE VERSION` records one."""

import asyncio
import sys
from pathlib import Path

import pytest
from limpet.testing import FakeCluster
from limpet.testing._fake_store import FakeList
from pydantic_ai import BinaryContent, DeferredToolRequests, DeferredToolResults
from pydantic_ai.messages import ThinkingPart
from pydantic_ai.models.function import DeltaThinkingPart
from scripted_agent import Shop, Use, in_loop
from test_history import serve

RECORDS = Path(__file__).with_name("recorded")
IMAGE = BinaryContent.narrow_type(BinaryContent(bytes(range(256)), media_type="image/png"))


def lists_of(cluster: FakeCluster) -> dict[str, FakeList]:
    [row] = cluster._store.rows.values()
    return row.lists


async def record(version: str) -> None:
    """Stores a turn with an image, thoughts and a payment, and a turn that waits for an approval."""
    shop = Shop(output_type=[str, DeferredToolRequests])
    async with serve() as (keys, cluster):
        shop.script([{9: DeltaThinkingPart(content="hm", signature="c2ln")}, Use("pay", {"dollars": 3})], ["done ☃"])
        await keys.do(lambda history: history.run(shop.agent, ["look", IMAGE]))
        shop.script([Use("look"), Use("refund", {"dollars": 5}, "r")])
        await keys.do(lambda history: history.run(shop.agent, "refund"))
        with (RECORDS / f"{version}.jsonl").open("xb") as file:
            file.writelines(item + b"\n" for item in lists_of(cluster)["history"].items)


@pytest.mark.parametrize("path", sorted(RECORDS.glob("*.jsonl")), ids=lambda path: path.stem)
@in_loop
async def test_a_recorded_history_continues(path: Path) -> None:
    shop = Shop(output_type=[str, DeferredToolRequests])
    async with serve() as (keys, cluster):
        await keys.do(lambda history: history.run(shop.agent, "creates the key"))
        await cluster.kill_worker()
        lists_of(cluster)["history"] = FakeList("recorded", path.read_bytes().splitlines())
        approval = DeferredToolResults(approvals={"r": True})
        await keys.do(lambda history: history.run(shop.agent, deferred_tool_results=approval))
    assert shop.paid == [-5]
    assert shop.seen()[1:] == [
        "call: pay",
        "success: paid 3",
        "text: done ☃",
        "user: refund",
        "call: look",
        "call: refund",
        "success: {'stock': 3}",
        "success: refunded 5",
    ]
    question, thoughts = (message.parts[0] for message in shop.requests[-1][:2])
    assert question.content == ["look", IMAGE]
    assert isinstance(thoughts, ThinkingPart) and thoughts.signature == "c2ln"


if __name__ == "__main__":
    asyncio.run(record(sys.argv[1]))
