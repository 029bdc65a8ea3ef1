"""Tests that 100 readers of topics get each message once and in order while the leader is killed. Needs the SDK 2.

    topics.py DIRECTORY [MESSAGES]

LIMPET_BIN is the program to test, and PYTHONPATH must contain sdk/python. With MESSAGES, it then publishes that
many messages of 100 bytes, and prints the memory of the nodes.
"""

import asyncio
import os
import re
import sys
import time
from pathlib import Path

import grpc
from hatchet_sdk import Hatchet

from cluster import NODES, Cluster

TOPICS = [f"topic-{n}" for n in range(10)]
READERS = 100
# Each topic gets this many messages before the leader is killed, and as many afterwards.
HALF = 40


def connect(cluster, node):
    os.environ.update(cluster.env(node))
    return Hatchet().streams


async def publish(streams, topic, stored, number):
    """Publishes a message, and notes it in stored. After an unknown outcome, it asks whether the message was stored."""
    payload = f"{number} {time.monotonic()}".encode()
    stored.append(payload)
    must_ask = False
    while True:
        try:
            if must_ask and (await streams.aio_topic_metadata(topic)).message_count > number:
                return
            await streams.aio_publish(topic, payload)
            return
        except grpc.RpcError as err:
            if err.code() != grpc.StatusCode.UNAVAILABLE:
                raise
            must_ask = True
            await asyncio.sleep(0.05)


async def read(streams, topic, delays):
    payloads = []
    async for event in streams.aio_subscribe(topic):
        if event.payload == b"end":
            break
        number, sent = event.payload.split()
        delays.append((int(number), time.monotonic() - float(sent)))
        payloads.append(event.payload)
    return payloads


def describe(delays):
    ms = sorted(1000 * delay for delay in delays)
    return f"median {ms[len(ms) // 2]:.0f} ms, p99 {ms[len(ms) * 99 // 100]:.0f} ms, longest {ms[-1]:.0f} ms"


async def read_under_kill(cluster):
    clients = [connect(cluster, node) for node in NODES]
    leader, stored, delays = cluster.leader(), {topic: [] for topic in TOPICS}, []
    topics = [TOPICS[n % len(TOPICS)] for n in range(READERS)]
    readers = [asyncio.create_task(read(clients[n % 3], topic, delays)) for n, topic in enumerate(topics)]

    async def write(streams, topic):
        for number in range(2 * HALF):
            if number == HALF and topic == TOPICS[0]:
                await asyncio.to_thread(cluster.kill, leader)
            await publish(streams, topic, stored[topic], number)
            await asyncio.sleep(0.05)
        await streams.aio_publish(topic, "end")

    await asyncio.gather(*(write(clients[n % 3], topic) for n, topic in enumerate(TOPICS)))
    wrong = [n for n, got in enumerate(await asyncio.gather(*readers)) if got != stored[topics[n]]]
    if wrong:
        sys.exit(f"BROKEN  the readers {wrong} did not get exactly the messages of their topics")
    calm = describe(delay for number, delay in delays if HALF // 4 <= number < HALF - 5)
    kill = describe(delay for number, delay in delays if number >= HALF - 5)
    print(f"kept    {READERS} readers got {2 * HALF} messages once, in order; before the kill: {calm}; then: {kill}")
    cluster.restart(leader)


async def measure_memory(cluster, messages):
    def resident():
        statuses = [Path(f"/proc/{cluster.pid(node)}/status").read_text() for node in NODES]
        return [int(re.search(r"VmRSS:\s*(\d+)", status)[1]) // 1024 for status in statuses]

    cluster.expect_equal_states()
    streams, before, began = connect(cluster, cluster.leader()), resident(), time.monotonic()
    for first in range(0, messages, 5000):
        numbers = range(first, min(first + 5000, messages))
        await asyncio.gather(*(streams.aio_publish(TOPICS[n % len(TOPICS)], b"%100d" % n) for n in numbers))
    print(f"{messages} messages in {time.monotonic() - began:.0f} s; resident MiB before {before}, after {resident()}")
    print(cluster.ask_text("tenant", "list", "-o", "wide"), cluster.ask_text("topic", "list"), sep="\n")


def main(directory, messages="0"):
    cluster = Cluster(Path(directory))
    try:
        asyncio.run(read_under_kill(cluster))
        if int(messages):
            asyncio.run(measure_memory(cluster, int(messages)))
    finally:
        cluster.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
