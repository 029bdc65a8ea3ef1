"""Reads certificates and keys in all forms that nodes accept."""

import base64
import codecs
import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path

_INTEGER, _OCTETS, _SEQUENCE = b"\x02", b"\x04", b"\x30"  # tags of DER
# A key begins with its version. The tag of the next field shows its format.
_KEY_LABELS = {_SEQUENCE: b"PRIVATE KEY", _INTEGER: b"RSA PRIVATE KEY", _OCTETS: b"EC PRIVATE KEY"}


def read_pem(file: str) -> bytes:
    """Returns the content of a file as PEM. It converts DER, Windows text and indented text."""
    data = Path(file).read_bytes()
    if data.startswith(_SEQUENCE) and b"-----BEGIN" not in data:
        return from_der(data)
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        data = data.decode("utf-16", errors="replace").encode()
    return b"\n".join(line.lstrip(b" \t") for line in data.removeprefix(codecs.BOM_UTF8).split(b"\n"))


def from_der(data: bytes) -> bytes:
    """Converts certificates or a key."""
    blocks = []
    while len(data) > 1:
        start = 2 + max(0, data[1] - 0x80)
        end = start + (int.from_bytes(data[2:start], "big") or data[1])
        is_key = data.startswith(_INTEGER, start)
        label = _KEY_LABELS.get(data[start + 3 : start + 4], b"PRIVATE KEY") if is_key else b"CERTIFICATE"
        blocks.append(b"-----BEGIN %s-----\n%s-----END %s-----\n" % (label, base64.encodebytes(data[:end]), label))
        data = data[end:]
    return b"".join(blocks)


@contextlib.contextmanager
def pem_file(file: str) -> Iterator[str]:
    """Yields a path for the module ssl, which reads keys only from PEM files. A converted copy is private."""
    if (pem := read_pem(file)) == Path(file).read_bytes():
        yield file
        return
    with tempfile.TemporaryDirectory(prefix="limpet-") as directory:
        (copy := Path(directory, "converted.pem")).write_bytes(pem)
        yield str(copy)
