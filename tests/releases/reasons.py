"""The rows whose outcome differs between a release and today, by release, language and reason.

The name of a value stands for its two rows, as an argument and as a result.
"""

REFUSED_BY_0_2_0 = "Release 0.2.0 refused a conversion that release 0.1.0 made, and that works again."
LOST_BY_0_2_0 = "Release 0.2.0 discarded or refused this text, which release 0.1.0 streamed."
LATE_TEXT = "The late text of a method reached the caller of another call. Since 0.2.0, it is discarded with a warning."
CORRECTED = "Release 0.1.0 changed or refused a value that now arrives equal."
WRONG = "Release 0.1.0 delivered a wrong value, which is now an error."
ACTION = "Releases 0.1.0 and 0.2.0 disagree. The later behaviour stays, and the changelog has an Action for it."

DIFFERENCES: dict[tuple[str, str], dict[str, list[str]]] = {
    ("0.1.0", "python"): {
        CORRECTED: ["other bytes", "serialization alias", "text in a union with Path"],
        WRONG: [
            "alias path beside a serializer",
            "keys that are equal in JSON",
            "second class of a union",
            "second enum of a union",
            "secret beside a serializer: argument",
            "secret: argument",
            "subclass beside its base",
            "subclass of the second class",
            "validation alias",
            "validation alias with a serializer",
        ],
        LATE_TEXT: ["reader that a method starts"],
        ACTION: ["attempts of an override", "cause of an error"],
    },
    ("0.1.0", "typescript"): {
        CORRECTED: ["character in two chunks", "large number that the schema coerces", "Uint8Array"],
        WRONG: [
            "ArrayBuffer",
            "URLSearchParams",
            "large number in a union",
            "large number that the schema adds to",
            "large number that the schema catches",
            "large number that the schema passes on",
            "large number that the schema reads",
            "large number without a schema",
        ],
        LATE_TEXT: ["reader that a method starts"],
        ACTION: ["Buffer", "reason of a RangeError"],
    },
    ("0.1.0", "go"): {
        CORRECTED: ["character in two chunks"],
        WRONG: ["large number in any"],
    },
    ("0.2.0", "python"): {
        REFUSED_BY_0_2_0: [
            "NaN as optional float",
            "NaN in Any",
            "NaN in an optional field",
            "SerializeAsAny",
            "TypedDict in a model",
            "TypedDict with an extra key",
            "enum as another enum",
            "infinity in a list",
            "keys that a validator makes equal",
            "keys that are equal as numbers",
            "optional subclass",
            "secret beside a serializer: result",
            "secret in Any",
            "secret: result",
            "serializer of a model",
            "serializer that drops seconds",
            "serializer that masks",
            "serializer that rounds",
            "serializer that sorts",
            "subclass",
            "subclass in a field",
            "subclass in a union",
            "subclass of a dataclass",
            "subclass that refers back",
            "subclasses in a list",
            "unrelated model",
            "validator beside a serializer",
            "validator that runs again",
        ],
        LOST_BY_0_2_0: ["reader that load starts"],
    },
    ("0.2.0", "typescript"): {
        REFUSED_BY_0_2_0: [
            "Error",
            "Error in a field",
            "Error with a code",
            "Float32Array",
            "NaN",
            "NaN in a field",
            "Promise in a field",
            "URLSearchParams in a field",
            "array with gaps",
            "function in a field",
            "function in an array",
            "infinity",
            "instance with only private fields",
            "invalid Date",
            "large number that the schema coerces",
            "large number that the schema ignores",
            "pattern in a field",
            "symbol in a field",
            "undefined in an array",
        ],
        LOST_BY_0_2_0: ["halves inside a stream", "reader that load starts", "stream that ends inside a character"],
    },
    ("0.2.0", "go"): {
        REFUSED_BY_0_2_0: [
            "half of a character from JavaScript",
            "key that isn't UTF-8",
            "large number as float64",
            "text that is cut inside a character",
        ],
        LOST_BY_0_2_0: ["reader that Load starts", "stream that ends inside a character", "stream that isn't UTF-8"],
    },
}
