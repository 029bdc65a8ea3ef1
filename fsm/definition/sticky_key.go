package definition

import (
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/fsm/cause"
)

// StickyKeysOption is the stored name of the option that gives runs a sticky key. A node also adds it to the unserved
// options of a task, because older builds don't see the declaration, and must refuse the runs too.
const StickyKeysOption = "sticky keys"

// Limits and defaults of sticky keys.
const (
	MaxStickyKeyBytes = 256
	MaxKeySpaceBytes  = 128
	// MaxStickyKeys limits the keys of all tenants together, because every node has them in memory.
	MaxStickyKeys  = 1_000_000
	DefaultKeyIdle = 15 * time.Minute
	MaxKeyIdle     = 7 * 24 * time.Hour
	maxKeyAge      = 365 * 24 * time.Hour
)

// CheckKeySpace returns the reason why a text can't name a space of sticky keys, or nil.
func CheckKeySpace(space string) *cause.Reason {
	isForbidden := func(r rune) bool { return r == '/' || r <= ' ' || (r >= 0x7f && r <= 0xa0) }
	if space == "" || len(space) > MaxKeySpaceBytes || !utf8.ValidString(space) || strings.ContainsFunc(space, isForbidden) {
		return new(cause.Because(cause.KeySpaceInvalid, strconv.Itoa(MaxKeySpaceBytes)))
	}
	return nil
}

// CheckStickyKey returns the reason why a text can't be a sticky key, or nil.
func CheckStickyKey(key string) *cause.Reason {
	switch {
	case key == "":
		return new(cause.Because(cause.StickyKeyEmpty, strconv.Itoa(MaxStickyKeyBytes)))
	case len(key) > MaxStickyKeyBytes:
		return new(cause.Because(cause.StickyKeyTooLong, strconv.Itoa(MaxStickyKeyBytes), strconv.Itoa(len(key))))
	case !utf8.ValidString(key) || strings.Contains(key, "\x00"):
		return new(cause.Because(cause.StickyKeyNotText))
	}
	return nil
}

// KeyOptions contains a worker's options for one space of sticky keys. Zero values mean that an option is not set.
type KeyOptions struct {
	Max  int           // number of keys that the worker has room for
	Idle time.Duration // time without an unfinished run, after which a key is freed
	Age  time.Duration // time after which even a busy key is freed
	Free string        // name of the workflow that saves and frees the state of a key
	// InMemory is true if the state of the keys ends with the worker's process. A restart then can't keep the keys.
	InMemory bool
}

// ParseKeyOptions parses the text of a label such as "max=100 idle=30m free=forget". If the text is invalid, it returns
// no options, and the reason.
func ParseKeyOptions(text string) (KeyOptions, *cause.Reason) {
	var o KeyOptions
	seen := make([]string, 0, 5)
	for word := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(word, "=")
		if value == "" || slices.Contains(seen, name) {
			name = ""
		}
		seen = append(seen, name)
		var why *cause.Reason
		switch name {
		case "max":
			var err error
			if o.Max, err = strconv.Atoi(value); err != nil || o.Max < 1 || o.Max > MaxStickyKeys {
				why = new(cause.Because(cause.KeyMaxOutOfRange, word, strconv.Itoa(MaxStickyKeys)))
			}
		case "idle":
			o.Idle = parseKeyTime(value)
			why = CheckKeyTime(word, o.Idle, MaxKeyIdle)
		case "age":
			o.Age = parseKeyTime(value)
			why = CheckKeyTime(word, o.Age, maxKeyAge)
		case "free":
			o.Free = value
		case "state":
			if o.InMemory = value == "memory"; !o.InMemory {
				why = new(cause.Because(cause.KeyOptionUnknown, word))
			}
		default:
			why = new(cause.Because(cause.KeyOptionUnknown, word))
		}
		if why != nil {
			return KeyOptions{}, why
		}
	}
	return o, nil
}

// parseKeyTime parses a duration such as "30m" or "7d". It returns 0 for any other text.
func parseKeyTime(text string) time.Duration {
	if number, isDays := strings.CutSuffix(text, "d"); isDays {
		days, err := strconv.ParseUint(number, 10, 16)
		if err != nil {
			return 0
		}
		return time.Duration(days) * 24 * time.Hour
	}
	d, _ := time.ParseDuration(text) // 0 after an error
	return d
}

// CheckKeyTime returns a reason unless d is between one second and limit. word is the option as the user wrote it.
func CheckKeyTime(word string, d, limit time.Duration) *cause.Reason {
	if d < time.Second || d > limit {
		return new(cause.Because(cause.KeyTimeOutOfRange, word, strconv.Itoa(int(limit/(24*time.Hour)))+"d"))
	}
	return nil
}
