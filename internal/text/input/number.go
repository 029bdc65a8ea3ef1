package input

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// Integer is a type of whole numbers.
type Integer interface {
	~int | ~int32 | ~int64
}

// Range returns an error if n is outside of the given range. Both ends of the range are valid.
func Range[T Integer](field string, n, minimum, maximum T) error {
	if n < minimum || n > maximum {
		return Invalid(field, strconv.FormatInt(int64(n), 10), fmt.Sprintf("must be a whole number from %d to %d", minimum, maximum), "")
	}
	return nil
}

// NotNegative returns an error if n is negative.
func NotNegative[T Integer](field string, n T) error {
	if n < 0 {
		return Invalid(field, strconv.FormatInt(int64(n), 10), "must not be negative", "")
	}
	return nil
}

// Number parses a whole number. It returns an error if the number is outside of the given range.
// Both ends of the range are valid.
func Number(field, text string, minimum, maximum int) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < minimum || n > maximum {
		return 0, Invalid(field, text, fmt.Sprintf("must be a whole number from %d to %d", minimum, maximum), "")
	}
	return n, nil
}

// Priority returns the value of p, or 0 if p is nil. Valid priorities are 1, 2 and 3.
func Priority(field string, p *int32) (int32, error) {
	if p == nil {
		return 0, nil
	}
	if *p < 1 || *p > 3 {
		n := strconv.Itoa(int(*p))
		return 0, Invalid(field, n, "priority must be between 1 and 3, got "+n, "1 is low, 3 is high")
	}
	return *p, nil
}

// Size returns an error if a field has more bytes than allowed.
func Size(field string, got, limit int) error { return checkSize(field, got, limit, "") }

// MessageSize is like [Size] for a limit that is the setting max-message, and names the setting.
func MessageSize(field string, got, limit int) error {
	return checkSize(field, got, limit, " (the nodes' setting max-message)")
}

func checkSize(field string, got, limit int, origin string) error {
	if got <= limit {
		return nil
	}
	return Invalid(field, fmt.Sprintf("%d bytes", got), fmt.Sprintf("the limit is %d bytes%s", limit, origin), "store large data elsewhere and pass a reference to it")
}

// Bytes parses a size such as 512MiB, 1.5GB or 1048576. KiB, MiB, GiB and TiB are powers of 1024,
// and kB, MB, GB and TB are powers of 1000. Upper and lower case are the same. The result ok is
// false if the text is not a valid size.
func Bytes(text string) (bytes int64, ok bool) {
	text = strings.TrimSpace(text)
	at := strings.IndexFunc(text, func(c rune) bool { return (c < '0' || c > '9') && c != '.' })
	if at < 0 {
		at = len(text)
	}
	number, unit := text[:at], strings.ToLower(strings.TrimSpace(text[at:]))
	scale := int64(1)
	if unit != "" && unit != "b" {
		power := strings.IndexByte("kmgt", unit[0]) + 1
		step := map[string]int64{"b": 1000, "ib": 1024, "i": 1024}[unit[1:]] // Kubernetes uses Gi for GiB
		if power == 0 || step == 0 {
			return 0, false
		}
		for range power {
			scale *= step
		}
	}
	if n, err := strconv.ParseInt(number, 10, 64); err == nil {
		return n * scale, n <= math.MaxInt64/scale
	}
	n, err := strconv.ParseFloat(number, 64)
	if err != nil || scale == 1 || n*float64(scale) >= math.MaxInt64 {
		return 0, false
	}
	return int64(n * float64(scale)), true
}
