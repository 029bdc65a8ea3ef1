"""Sends invalid and unusual texts as inputs, metadata, workflow names and event keys.

Usage: strangers.py TEXTS.json

The server must accept each call or reject it with an error that blames the caller. The script prints the number of
accepted and rejected calls, and all other errors.
"""

import json
import sys
from collections import Counter
from pathlib import Path
from typing import Any, Callable

import grpc
from hatchet_sdk import Hatchet

from versions import events

OWN_FAULTS = {grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.NOT_FOUND, grpc.StatusCode.FAILED_PRECONDITION}

hatchet = Hatchet()
mixed = hatchet.workflow(name="mixed", input_validator=dict[str, Any])
counts: Counter[str] = Counter()


def send(what: str, text: str, call: Callable[[], Any]) -> None:
    try:
        call()
        counts["taken"] += 1
    except Exception as error:
        cause: Any = error
        while cause is not None and not isinstance(cause, grpc.RpcError):
            cause = cause.__cause__ or cause.__context__
        if cause is None or cause.code() in OWN_FAULTS:
            counts["refused"] += 1
        else:
            counts["wrong"] += 1
            print(f"{what} {text[:40]!r}: {cause.code()}", file=sys.stderr)


for text in json.loads(Path(sys.argv[1]).read_text()):
    metadata = {"note": text, text: "note"}
    send("input", text, lambda: mixed.run({"FirstMs": text, "AgainMs": text}, wait_for_result=False))
    send("metadata", text, lambda: mixed.run({"FirstMs": 1, "AgainMs": 1}, wait_for_result=False, additional_metadata=metadata))
    send("workflow", text, lambda: hatchet.workflow(name=text or "?").run(wait_for_result=False))
    send("event", text, lambda: events(hatchet).push(text, {"text": text}))
print(json.dumps(counts))
