"""The chunks that the function of a step has streamed. Later attempts stream them again."""

_MAX_BYTES = 2 << 20
_DROPPED = "null"  # as the last element, it stands for the chunks that didn't fit


class StepText:
    def __init__(self) -> None:
        self._chunks: list[str] = []
        self._size = 1  # of the JSON array, in bytes
        self._has_dropped = False

    def add(self, chunk: str | None) -> None:
        """Accepts the JSON of a chunk. After None, or a chunk beyond the limit, it ignores all further chunks."""
        if self._has_dropped:
            return
        if chunk is None or (size := self._size + len(chunk.encode()) + 1) > _MAX_BYTES:
            self._has_dropped = True
        else:
            self._chunks.append(chunk)
            self._size = size

    def as_json(self, room: float) -> str:
        """Returns an array of the first chunks that fit into `room` bytes, or "" if nothing was streamed."""
        room = min(room, _MAX_BYTES)
        if not self._has_dropped and (not self._chunks or self._size <= room):
            return f"[{','.join(self._chunks)}]" if self._chunks else ""
        count, size = len(self._chunks), self._size + len(_DROPPED) + 1
        while count and size > room:
            count -= 1
            size -= len(self._chunks[count].encode()) + 1
        return f"[{','.join([*self._chunks[:count], _DROPPED])}]"
