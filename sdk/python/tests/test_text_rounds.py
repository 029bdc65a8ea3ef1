"""A worker sends the text of its attempts in rounds."""

import asyncio
from types import SimpleNamespace

import pytest
from limpet._wire.assignment import Assignment
from limpet._wire.connection import Code, RpcError
from limpet._wire.messages import rpc
from limpet._wire.text_rounds import TextRounds
from virtual_time import in_virtual_time, now


async def play(scripts, round_error=None):
    """Runs an attempt for each script, and returns the requests as "MILLISECOND:TEXT+TEXT".

    In a script, a number is the millisecond to wait for, "end" flushes, "abort" cancels, and other words are streamed.
    """
    requests = []

    def record(texts):
        words = ("".join(chunk.text[0] for chunk in text.chunks) for text in texts)
        requests.append(f"{round(now() * 1000)}:{'+'.join(words)}")

    async def put_round(texts):
        record(rpc("PutTexts").request(texts=texts).texts)
        if round_error:
            raise RpcError(round_error, "injected")

    async def call_quickly(name, kind, request, patience):
        record([rpc(name).request.FromString(request)])

    nodes = SimpleNamespace(call_quickly=call_quickly)
    link = SimpleNamespace(nodes=nodes, texts=TextRounds(put_round), post=asyncio.get_running_loop().call_soon)
    starts = SimpleNamespace(add=lambda _: None, report_now=lambda _: None)

    async def run(script):
        attempt = Assignment(link, starts, rpc("Listen").response())
        for word in script.split():
            if word.isdigit():
                await asyncio.sleep(int(word) / 1000 - now())
            elif word == "end":
                await attempt.flush()
            elif word == "abort":
                attempt.is_cancelled = True
            else:
                attempt.add_text(word, False)

    await asyncio.gather(asyncio.sleep(1), *map(run, scripts))
    return requests


TWO = ["a 10 b 20 c 30 d 60 e", "15 A 25 B 65 C"]
LARGE = "x" * 7000
CASES = {
    "one call": (["a 10 b 20 c 30 d 60 e"], None, "0:a 10:b 50:cd 91:e"),
    "a quiet worker": (["a 10 b 60 c"], None, "0:a 10:b 60:c"),
    "the last words": (["a 10 b 20 c 30 d 35 end"], None, "0:a 10:b 35:cd"),
    "full requests": ([f"a 10 b 20 {LARGE} {LARGE} {LARGE}"], None, "0:a 10:b 20:x 20:x 50:x"),
    "a cancelled attempt": (["a 10 b 20 c 30 abort"], None, "0:a 10:b"),
    "two calls": (TWO, None, "0:a 10:b 15:A 50:cd+B 92:e+C"),
    "a refused round": (TWO, Code.NOT_FOUND, "0:a 10:b 15:A 50:cd+B 50:cd 50:B 92:e+C 92:e 92:C"),
}


@pytest.mark.parametrize(("scripts", "round_error", "want"), CASES.values(), ids=CASES)
@in_virtual_time
async def test_text_leaves_in_rounds(scripts, round_error, want):
    assert " ".join(await play(scripts, round_error)) == want


@in_virtual_time
async def test_large_round_is_split_and_the_next_one_follows_after_80_ms():
    requests = await play(["a 10 b", *[f"a 20{' b' * 20} 60 c"] * 60])
    sizes = [f"{request.split(':')[0]}:{request.count('+') + 1}" for request in requests[62:]]
    assert sizes == ["50:50", "50:10", "130:60"]
