package input

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// MaxDuration is the longest valid duration, 100 years of 365 days. The present time plus
// MaxDuration still fits into 64 bits of nanoseconds.
const MaxDuration = 100 * 365 * 24 * time.Hour

// Duration parses a duration such as 60s, 5m, 1h30m or 2d. An empty text is 0. It returns an error
// if the duration is negative or longer than [MaxDuration].
func Duration(field, text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	if len(text) > maxDurationText {
		return 0, Invalid(field, text, "must be a duration with at most "+strconv.Itoa(maxDurationText)+" characters", "for example 60s, 5m, 1h30m or 2d")
	}
	d, err := parseDuration(text)
	switch {
	case errors.Is(err, strconv.ErrRange), err == nil && d > MaxDuration:
		return 0, durationTooLong(field, text)
	case err != nil:
		return 0, Invalid(field, text, "must be a duration with a unit", "for example 60s, 5m, 1h30m or 2d")
	case d < 0:
		return 0, Invalid(field, text, "must not be negative", "")
	}
	return d, nil
}

// maxDurationText is the maximum length of a duration, in bytes. It limits the depth of the
// recursion in parseDuration.
const maxDurationText = 64

func durationTooLong(field, text string) error {
	return Invalid(field, text, fmt.Sprintf("must be at most %dh, which is 100 years", MaxDuration/time.Hour), "")
}

// DurationOf converts a number of units to a duration. It returns an error if the duration is negative or
// longer than [MaxDuration].
func DurationOf(field string, n int64, unit time.Duration) (time.Duration, error) {
	switch {
	case n < 0:
		return 0, NotNegative(field, n)
	case n > int64(MaxDuration/unit):
		return 0, Invalid(field, strconv.FormatInt(n, 10), fmt.Sprintf("must be at most %d, which is 100 years", MaxDuration/unit), "")
	}
	return time.Duration(n) * unit, nil
}

// parseDuration is like [time.ParseDuration], but also accepts the units d and w for days and
// weeks. It returns strconv.ErrRange if the duration is too long.
func parseDuration(text string) (time.Duration, error) {
	const day = 24 * time.Hour
	unit, rest := time.Duration(0), ""
	at := strings.IndexAny(text, "dw")
	if at > 0 {
		rest = text[at+1:]
		if unit = day; text[at] == 'w' {
			unit = 7 * day
		}
	}
	if unit == 0 {
		d, err := time.ParseDuration(text)
		if err != nil && isDuration(text) {
			return 0, strconv.ErrRange
		}
		return d, err
	}
	if strings.Trim(text[:at], "0123456789.") != "" {
		return 0, strconv.ErrSyntax
	}
	n, err := strconv.ParseFloat(text[:at], 64)
	if err != nil {
		return 0, err
	}
	if n > float64(math.MaxInt64/int64(2*unit)) {
		return 0, strconv.ErrRange
	}
	d := time.Duration(n * float64(unit))
	if rest == "" {
		return d, nil
	}
	more, err := parseDuration(rest)
	if err == nil && (more < 0 || rest[0] == '+' || rest[0] == '-') {
		return 0, strconv.ErrSyntax
	}
	if err == nil && more > math.MaxInt64-d {
		return 0, strconv.ErrRange
	}
	return d + more, err
}

// isDuration reports whether a text is a duration if its size is ignored. It is needed because
// time.ParseDuration returns the same error for durations that are too long and for other invalid
// texts.
func isDuration(text string) bool {
	small := strings.Map(func(c rune) rune {
		if c >= '1' && c <= '9' {
			return '0'
		}
		return c
	}, text)
	_, err := time.ParseDuration(small)
	return err == nil && !strings.HasSuffix(small, "0") // ParseDuration accepts "0", but no other number without a unit
}

// Time parses a time in the format of RFC 3339. It also accepts time zones without a colon, and
// times without a time zone, because a published SDK sends them.
func Time(field, text string) (time.Time, error) {
	for _, layout := range []string{time.RFC3339Nano, "2006-01-02T15:04:05.999999999Z0700", "2006-01-02T15:04:05.999999999"} {
		if t, err := time.Parse(layout, text); err == nil {
			return t, nil
		}
	}
	return time.Time{}, Invalid(field, text, "must be a time in RFC 3339 format", "for example 2030-01-02T03:04:05Z")
}

// Nanos converts a time to Unix nanoseconds. These range from 1677 to 2262. For times outside of
// this range, it returns the minimum or maximum int64, which is correct for the limits of a filter.
func Nanos(t time.Time) int64 {
	switch sec := t.Unix(); {
	case sec <= math.MinInt64/int64(time.Second):
		return math.MinInt64
	case sec >= math.MaxInt64/int64(time.Second):
		return math.MaxInt64
	}
	return t.UnixNano()
}

// Timestamp converts the time that a client's clock shows to Unix nanoseconds. It returns 0 if t is nil
// or the zero time of Go or C#.
func Timestamp(field string, t *timestamppb.Timestamp) (int64, error) {
	if t == nil || t.AsTime().IsZero() {
		return 0, nil
	}
	if wall := Nanos(t.AsTime()); t.IsValid() && wall > 0 && wall < math.MaxInt64 {
		return wall, nil
	}
	return 0, Invalid(field, fmt.Sprintf("%ds %dns", t.GetSeconds(), t.GetNanos()), "must be a time from 1970 to 2262", "correct the clock, or omit the time")
}
