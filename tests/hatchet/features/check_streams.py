"""Checks of the client for topics."""

from datetime import UTC, datetime

import grpc
from harness import Scene, checks, has, raises, same
from worker import HOUR


@checks("streams", "publish", "subscribe", "reset", "topic_metadata")
def streams(s: Scene) -> None:
    topic = f"{s.name}-chat"

    def read(count: int, **options: str) -> list[bytes]:
        return [event.payload for event in s.read(s.streams.subscribe(topic, **options), count)]

    raises(grpc.RpcError, lambda: s.streams.topic_metadata(topic), "NOT_FOUND")
    uploaded = bytes(range(256)) * 20_000  # too large for gRPC
    for message in ("café", b"\xff\x00", uploaded):
        s.streams.publish(topic, message)
    s.streams.publish(topic, "elsewhere", namespace="eu")

    first, second, third = s.read(s.streams.subscribe(topic), 3)
    same([first.payload, second.payload, third.payload == uploaded], ["café".encode(), b"\xff\x00", True])
    assert abs(first.created_at - datetime.now(UTC)) < HOUR
    has(s.streams.topic_metadata(topic), topic=topic, namespace="", message_count=3, latest_cursor=third.cursor)
    has(s.streams.topic_metadata(topic), last_published_at=third.created_at)
    same(read(1, cursor=first.cursor), [second.payload])
    same(read(1, namespace="eu"), [b"elsewhere"])
    raises(grpc.RpcError, lambda: read(1, namespace="eu", cursor=first.cursor), "INVALID_ARGUMENT")

    s.streams.reset(topic)
    s.streams.publish(topic, "after the reset")
    same(read(1), [b"after the reset"])
    s.streams.reset(topic, cursor=first.cursor)
    same(read(1), [second.payload])
    has(s.streams.topic_metadata(topic), message_count=4)
