"""Recorded values that libraries have stored in clusters. They must keep their meaning, so never change one."""

import limpet
import pytest
from limpet._child_keys import hash_call, index_calls
from limpet._errors import guess_error

app = limpet.App()


@app.stateful
class Ledger(limpet.Stateful):
    async def book(self, entry: dict[str, str]) -> None: ...


def test_call_has_the_stored_key_of_its_child_run() -> None:
    digest = "3d091f4a3a4ebf6678d600f29cbdddd5"
    assert hash_call(Ledger.key("k").book.request({"input": {"text": "é", "at": "noon"}})) == digest
    assert index_calls([("ledger.book", f"3-{digest}")]) == {("", f"ledger.book/{digest}"): [3]}


@pytest.mark.parametrize(
    "text",
    [
        "no",
        '{"message":"no","stack":"Error: no\\n    at run (worker.js:1:1)"}',
        'no\nTraceback (most recent call last):\n  File "worker.py", line 1, in run',
        "no\ngoroutine 7 [running]:\nmain.run()",
        "no\n    at limpet: code=limpet.crash bytes=2+0",
    ],
)
def test_stored_error_has_its_reason(text: str) -> None:
    error = guess_error("run", text)
    assert (error.code, error.reason) == ("limpet.crash", "no")
