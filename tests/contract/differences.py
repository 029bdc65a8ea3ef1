"""The ways in which the libraries differ. Each row has its reason, and the scenarios that it concerns read it."""

# Iterating a failed call throws its error. In the other languages, only the result reports it. Released programs rely
# on both.
STREAM_THROWS = ("typescript",)

# The type of an ordinary error, as it stands before the message. Go's errors have no type that people know.
ERROR_TYPE = {"python": "ValueError: ", "typescript": "RangeError: ", "go": ""}

# A key whose method never returns is saved before its instance is given up. A thread or a goroutine could change the
# state during save, so the other libraries drop it unsaved, and only if the key is released.
SAVES_STALLED_KEY = ("typescript",)

# The worker can't hold whole numbers above 2^53 in a value of any type, so it refuses them. Go's typed fields can.
REFUSES_LARGE_NUMBERS = ("typescript", "go")

# The language's own JSON has always refused NaN. In the others, NaN arrives as null, with a warning.
REFUSES_NAN = ("go",)

# A method has no such numbers to publish, and a watcher refuses an event with one. Go passes on the JSON of an event.
LACKS_LARGE_EVENT_NUMBERS = ("typescript",)

# A caller gives up by itself if no node answers. In Go, its context decides.
GIVES_UP = ("python", "typescript")

# A caller finds further nodes by itself, also through LIMPET_URL, whose scheme turns TLS on. Go's released rule is that
# a client without a worker uses only the given addresses, and only the variables for TLS.
FINDS_NODES = ("python", "typescript")

# The hook close can store log lines with the run. In Go, it implements io.Closer, and so has no context.
LOGS_IN_CLOSE = ("python", "typescript")
