"""Checks the arguments of the methods of `Chat`, which come from untrusted pages."""

import base64
import binascii
import json
import re
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, ValidationError
from pydantic.alias_generators import to_camel
from pydantic_ai.messages import BinaryContent, UserContent

from limpet._errors import AppError
from limpet.pydantic_ai._turn_run import MAX_MESSAGE_BYTES, check_size

_MAX_DEPTH = 32  # much deeper JSON could not be stored

Id = Annotated[str, Field(min_length=1, max_length=256)]


def _decode_data_url(url: str) -> bytes:
    if not (found := re.fullmatch(r"data:[^,]*;base64,(.*)", url)):
        raise ValueError("must be a data: URL in base64, because the worker downloads nothing")
    try:
        return base64.b64decode(found[1], validate=True)
    except binascii.Error:
        raise ValueError("must have valid base64 after the comma") from None


def _check_data_url(url: str) -> str:
    _decode_data_url(url)
    return url


class _Strict(BaseModel):
    """Drops unknown members, such as the `state` and `providerMetadata` that the AI SDK adds to parts."""

    model_config = ConfigDict(strict=True, alias_generator=to_camel)


class TextPart(_Strict):
    type: Literal["text"]
    text: str


class FilePart(_Strict):
    type: Literal["file"]
    media_type: Annotated[str, Field(pattern=r"^[\w.+-]+/[\w.+-]+(;[ -~]*)?$", max_length=256)]
    url: Annotated[str, AfterValidator(_check_data_url)]
    filename: str | None = None


class Message(_Strict):
    id: Id
    role: Literal["user"]
    parts: Annotated[list[Annotated[TextPart | FilePart, Field(discriminator="type")]], Field(min_length=1)]
    metadata: Any = None

    def to_prompt(self) -> str | list[UserContent]:
        content: list[UserContent] = [
            part.text
            if isinstance(part, TextPart)
            else BinaryContent.narrow_type(BinaryContent(_decode_data_url(part.url), media_type=part.media_type))
            for part in self.parts
        ]
        return content[0] if len(content) == 1 and isinstance(content[0], str) else content


class Approval(_Strict):
    id: str
    approved: bool
    reason: str | None = None


class Output(_Strict):
    tool_call_id: str
    output: Any = None
    error_text: str | None = None


class ChatRequest(_Strict):
    model_config = ConfigDict(extra="forbid")

    message: Message | None = None
    replace: bool = False
    last: Id | None = None
    approvals: list[Approval] = []
    outputs: list[Output] = []


class MessagesRequest(BaseModel):
    before: Annotated[int, Field(strict=True, ge=0)] | None = None


def parse_request(value: Any) -> ChatRequest:
    """Returns the checked request, or raises an `AppError` with the code "bad_message" or "too_large"."""
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise _refuse(f"the request must be plain JSON: {error}") from None
    check_size(len(text), MAX_MESSAGE_BYTES)
    if _is_deeper_than(value, _MAX_DEPTH):
        raise _refuse(f"the request has more than {_MAX_DEPTH} levels: send flatter metadata and outputs")
    try:
        request = ChatRequest.model_validate_json(text)
    except ValidationError as error:
        first = error.errors()[0]
        name = ".".join(["request", *map(str, first["loc"])])
        if first["type"] == "missing":
            raise _refuse(f"{name} is missing") from None
        problem = first["msg"].removeprefix("Value error, ")
        if first["type"] == "extra_forbidden":
            problem = f"must be absent, because the fields are {', '.join(ChatRequest.model_fields)}"
        raise _refuse(f"{name:.100} is {first['input']!r:.100}: {problem:.300}") from None
    if bool(request.message) == bool(request.approvals or request.outputs):
        raise _refuse("the request must have either a message, or approvals and outputs")
    if request.replace and not request.message:
        raise _refuse("request.replace is true: it needs a message")
    return request


def _is_deeper_than(value: Any, depth: int) -> bool:
    children = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return any(depth == 0 or _is_deeper_than(child, depth - 1) for child in children)


def _refuse(problem: str) -> AppError:
    return AppError("bad_message", problem)
