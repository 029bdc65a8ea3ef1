"""Turns the events of a model's stream into small items for a yielding step, and back.

An item is {"start": event}, {"delta": event} or a string. A string stands for a delta that differs from the delta
before it only in its text, so most tokens need only three more bytes.
"""

import dataclasses
from typing import Any

from pydantic_ai.durable_exec import JSON_CODEC
from pydantic_ai.messages import (
    ModelResponse,
    ModelResponsePart,
    ModelResponseStreamEvent,
    PartDeltaEvent,
    PartStartEvent,
    ToolCallPartDelta,
)

from limpet.pydantic_ai._json import Json


def dump_response(response: ModelResponse) -> Json:
    stored: Json = JSON_CODEC.dump(ModelResponse, response)
    return stored


def load_response(stored: Json) -> ModelResponse:
    response: ModelResponse = JSON_CODEC.load(ModelResponse, stored)
    return response


def _dump_part(part: ModelResponsePart) -> Json:
    """Only a whole response has the settings for binary content, and restores the subclasses of parts."""
    stored: Json = dump_response(ModelResponse([part]))["parts"][0]
    return stored


def _text_field(delta: object) -> str:
    return "args_delta" if isinstance(delta, ToolCallPartDelta) else "content_delta"


class EventWriter:
    def __init__(self) -> None:
        self._starts: list[Json] = []
        self._template: object = None  # the latest delta without its text

    def write(self, event: ModelResponseStreamEvent) -> Json | str | None:
        """Returns None for the events that a stream derives from the others."""
        if isinstance(event, PartStartEvent):
            self._starts.append(_dump_part(event.part))
            return {"start": self._starts[-1], "index": event.index}
        if not isinstance(event, PartDeltaEvent):
            return None
        field = _text_field(event.delta)
        text = getattr(event.delta, field, None)
        # A function in provider_details is stored as null. The complete response has its result.
        others = {name: value for name, value in vars(event.delta).items() if name != field and not callable(value)}
        previous, self._template = self._template, (event.index, others)
        if isinstance(text, str) and previous == self._template:
            return text
        return {"delta": JSON_CODEC.dump(PartDeltaEvent, event)}

    def write_response(self, response: ModelResponse) -> Json:
        """Replaces each part that has arrived in one event, such as an image, with the number of that event."""
        stored = dump_response(response)
        stored["parts"] = [self._starts.index(part) if part in self._starts else part for part in stored["parts"]]
        return stored


class EventReader:
    def __init__(self) -> None:
        self._starts: list[Json] = []
        self._latest: Any = None  # the latest delta event

    def read(self, item: Json | str) -> PartStartEvent | PartDeltaEvent:
        if isinstance(item, str):
            delta = dataclasses.replace(self._latest.delta, **{_text_field(self._latest.delta): item})
            return PartDeltaEvent(index=self._latest.index, delta=delta)
        if "start" in item:
            self._starts.append(item["start"])
            return PartStartEvent(index=item["index"], part=load_response({"parts": [item["start"]]}).parts[0])
        event: PartDeltaEvent = JSON_CODEC.load(PartDeltaEvent, item["delta"])
        self._latest = event
        return event

    def read_response(self, stored: Json) -> ModelResponse:
        parts = [self._starts[part] if isinstance(part, int) else part for part in stored["parts"]]
        return load_response({**stored, "parts": parts})
