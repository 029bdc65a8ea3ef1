"""Removes credentials from the data of an error, before the error is stored. It recognizes them by their names."""

import re
from typing import Any

_WORDS = "(?:api|access|private|secret)[-_]?key|authorization|cookies?|credentials?|password|secret|signature|token"
_NAME = rf"[\w-]{{0,40}}(?:{_WORDS})"
_SECRET_NAME = re.compile(rf"{_NAME}|auth|jwt", re.IGNORECASE)
# Each pattern has one group, which is the text before the credential.
_SECRET_TEXTS = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"""([?&](?:{_NAME}|key|sig|auth)=)[^&#\s'")]+""",  # in the query of a URL
        r"(://)[^/@\s]{1,2000}(?=@)",  # before its host
        r"(\bBearer )(?=[\w.~+/-]{0,100}[\d_])[\w.~+/=-]{8,}",
        rf"""(["']{_NAME}["']: ?b?["'])[^"']+""",  # in JSON, or in the text of a dict
    )
]


def is_secret(name: str, value: object) -> bool:
    return isinstance(value, str | list | dict) and bool(_SECRET_NAME.fullmatch(name))


def redact_text(text: str) -> str:
    for pattern in _SECRET_TEXTS:
        text = pattern.sub(r"\1***", text)
    return text


def redact(value: Any) -> Any:
    """Returns a copy of plain JSON without its credentials."""
    if isinstance(value, dict):
        return {name: redact(member) for name, member in value.items() if not is_secret(name, member)}
    if isinstance(value, list):
        is_secret_pair = len(value) == 2 and isinstance(value[0], str) and is_secret(*value)
        return [value[0], "***"] if is_secret_pair else list(map(redact, value))
    return redact_text(value) if isinstance(value, str) else value
