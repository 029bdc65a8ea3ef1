"""The ways in which the libraries differ from each other, and their fake clusters from real ones.

Each row has its reason, and the scenarios that it concerns read it. They assert both results, so an outdated row fails.
"""

# Iterating a failed call throws its error. In the other languages, only the result reports it. Released programs rely
# on both.
STREAM_THROWS = ("typescript",)

# The type of an ordinary error, as it stands before the message. Go's errors have no type that people know.
ERROR_TYPE = {"python": "ValueError: ", "typescript": "RangeError: ", "go": ""}

# The name of the probe's class in errors. Python and TypeScript use the name of the type, and Go the name for callers.
CLASS_IN_ERRORS = {"python": "python", "typescript": "Probe", "go": "go"}

# RetryAfterError needs at least 1s, like the options of a class. Its refusal is an ordinary error of the method.
REFUSES_RETRY_AFTER_ZERO = ("typescript",)

# A key whose method never returns is saved before its instance is given up. A thread or a goroutine could change the
# state during save, so the other libraries drop it unsaved, and only if the key is released.
SAVES_STALLED_KEY = ("typescript",)

# The worker can't hold whole numbers above 2^53 in a value of any type, so it refuses them. Go's typed fields can.
REFUSES_LARGE_NUMBERS = ("typescript", "go")

# A method has no such numbers to publish, and a watcher refuses an event with one. Go passes on the JSON of an event.
LACKS_LARGE_EVENT_NUMBERS = ("typescript",)

# A caller gives up by itself if no node answers. In Go, its context decides.
GIVES_UP = ("python", "typescript")

# A caller finds further nodes by itself, also through LIMPET_URL, whose scheme turns TLS on. Go's rule is that
# a client without a worker uses only the given addresses, and only the variables for TLS.
FINDS_NODES = ("python", "typescript")

# The hook close can store log lines with the run. In Go, it implements io.Closer, and so has no context.
LOGS_IN_CLOSE = ("python", "typescript")

# A step's function can change the state without an error. The library could notice that only by reading the state while
# other goroutines write it, which ends the process.
MISSES_STATE_CHANGES_OF_STEPS = ("go",)


# The fake clusters in the following rows differ from a real cluster. Scenarios read them with `bed.differs`.

ALL = ("python", "typescript", "go")

# The option release of a call has no effect, because the fake doesn't read it from the metadata.
FAKE_IGNORES_RELEASE = ("go",)

# A call with the option release answers only after its key was saved and closed, so that a test needn't wait. A real
# cluster answers first.
FAKE_RELEASES_BEFORE_THE_ANSWER = ("python", "typescript")

# The release of a key that the worker doesn't have is no error, so a test needn't know whether the key has left.
FAKE_RELEASES_UNKNOWN_KEYS = ("python", "typescript")

# The fake's tool deletes a key without data too. `limpet key delete` refuses it, because the name may be mistyped.
FAKE_DELETES_UNKNOWN_KEYS = ALL

# A full worker keeps all keys. The fake reads the limit only for classes that never evict.
FAKE_NEVER_EVICTS = ("go",)

# Calls that wait for each other end by their timeout. Only nodes search for such circles.
FAKE_MISSES_CIRCLES = ALL

# Each call with the same limpet.request_id in its metadata starts a run. Only nodes remember these IDs.
FAKE_IGNORES_REQUEST_IDS = ALL

# Each class of the app can be called and watched, because the fake has no list of the worker's classes.
FAKE_SERVES_ALL_CLASSES = ("python", "typescript")

# A failed call isn't logged, because the fake replaces the part of the worker that receives and reports calls.
FAKE_LOGS_NO_FAILED_CALLS = ("python", "typescript")

# The end of the fake reports each save that has failed. A real worker counts only instances with unsaved changes.
FAKE_REPORTS_HARMLESS_FAILED_SAVES = ("python", "typescript")

# A killed worker closes its instances, so that the test leaks no goroutines or files.
FAKE_CLOSES_AFTER_A_KILL = ("go",)

# The fake's tool for a lost result kills the worker before the commit, so the call of a stored class runs again. The
# other fakes kill it after the commit. A real worker can die at both moments.
FAKE_LOSES_THE_COMMIT = ("go",)
