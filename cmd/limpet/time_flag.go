package main

import (
	"cmp"
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/text/input"
)

// timeFlag is the value of --since or --until: a duration before now, or a date in the local time zone.
type timeFlag struct {
	text string
	ago  time.Duration
	// first and last are the first and the last moment of the day, minute or second that a date names. They are zero for a duration.
	first, last time.Time
}

// timeFlagExamples shows the forms that a timeFlag accepts.
const timeFlagExamples = `24h, 7d, yesterday, saturday, 2026-12-26 or "2026-12-26 14:00"`

// String implements [pflag.Value]. An unset flag is 0s, like a flag for a duration.
func (f *timeFlag) String() string { return cmp.Or(f.text, "0s") }

// Type implements [pflag.Value].
func (*timeFlag) Type() string { return "time" }

// Set implements [pflag.Value].
func (f *timeFlag) Set(text string) (err error) {
	*f, err = parseTimeFlag(text, time.Now())
	return err
}

func parseTimeFlag(text string, now time.Time) (timeFlag, error) {
	f, words := timeFlag{text: text}, strings.Fields(strings.ToLower(text))
	var ok bool
	if f.ago, ok = parseAgo(words); ok {
		return f, nil
	}
	if f.first, f.last, ok = parseDayAndTime(words, now); ok && f.first.Unix() > 0 && f.last.Year() < 2200 {
		return f, nil
	}
	return timeFlag{}, errors.New("must be a duration or a date, such as " + timeFlagExamples)
}

// parseAgo parses a duration such as "90m", "2d ago" or "3 days ago".
func parseAgo(words []string) (time.Duration, bool) {
	if n := len(words); n > 1 && words[n-1] == "ago" {
		words = words[:n-1]
	}
	if len(words) == 2 {
		unit := strings.TrimSuffix(words[1], "s")
		if unit == "second" || unit == "minute" || unit == "hour" || unit == "day" || unit == "week" {
			words = []string{words[0] + unit[:1]}
		}
	}
	if len(words) != 1 {
		return 0, false
	}
	if d, err := time.ParseDuration(words[0]); err == nil {
		return d, true
	}
	d, err := input.Duration("", words[0])
	return d, err == nil
}

// parseDayAndTime parses a day, a time of today, or both. It returns the first and the last moment that the words name.
func parseDayAndTime(words []string, now time.Time) (first, last time.Time, ok bool) {
	text := strings.Join(words, " ")
	if text == "now" {
		return now, now, true
	}
	if day, ok := parseDay(text, now); ok {
		return day, day.AddDate(0, 0, 1).Add(-1), true
	}
	if at, ok := parseLocalTime(strings.ToUpper(text), now); ok && strings.Contains(text, ":") {
		return at, lastMoment(at, text), true
	}
	if len(words) == 0 {
		return first, last, false
	}
	day, hasDay := parseDay(strings.Join(words[:len(words)-1], " "), now)
	if len(words) == 1 {
		day, hasDay = now, true
	}
	for _, layout := range []string{"15:04", "15:04:05", "3pm", "3:04pm"} {
		if t, err := time.Parse(layout, words[len(words)-1]); err == nil && hasDay {
			at := time.Date(day.Year(), day.Month(), day.Day(), t.Hour(), t.Minute(), t.Second(), 0, now.Location())
			return at, lastMoment(at, text), true
		}
	}
	return first, last, false
}

// lastMoment returns the end of the second at if its text has seconds, and otherwise the end of its minute.
func lastMoment(at time.Time, text string) time.Time {
	if regexp.MustCompile(`\d:\d\d:\d\d`).MatchString(text) {
		return at.Truncate(time.Second).Add(time.Second - 1)
	}
	return at.Add(time.Minute - 1)
}

// parseDay returns the start of the day that a text in lower case names. A weekday, or a date without a year, is the latest
// such day up to today. Dates of numbers only must begin with the year, because countries disagree about their order.
func parseDay(text string, now time.Time) (time.Time, bool) {
	today := time.Date(now.Year(), now.Month(), now.Day(), 0, 0, 0, 0, now.Location())
	name, isLast := strings.CutPrefix(text, "last ")
	for back := range 8 {
		day := today.AddDate(0, 0, -back)
		weekday := strings.ToLower(day.Weekday().String())
		isWeekday := (name == weekday || name == weekday[:3]) && (back > 0 || !isLast)
		isToday, isYesterday := back == 0 && text == "today", back == 1 && text == "yesterday"
		if isWeekday || isToday || isYesterday {
			return day, true
		}
	}
	text = strings.ReplaceAll(text, ",", "")
	for _, layout := range []string{"2006-1-2", "2006/1/2", "Jan 2 2006", "January 2 2006", "2 Jan 2006", "2 January 2006"} {
		if day, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return day, true
		}
		if t, err := time.Parse(strings.TrimSuffix(layout, " 2006"), text); err == nil && strings.HasSuffix(layout, " 2006") {
			day := time.Date(now.Year(), t.Month(), t.Day(), 0, 0, 0, 0, now.Location())
			if day.After(today) {
				day = day.AddDate(-1, 0, 0)
			}
			return day, true
		}
	}
	return time.Time{}, false
}

// parseLocalTime parses a time or a duration from now. A time without a zone is in the time zone of now.
func parseLocalTime(text string, now time.Time) (time.Time, bool) {
	if wait, err := time.ParseDuration(text); err == nil {
		return now.Add(wait), true
	}
	if wait, err := input.Duration("", text); err == nil && text != "" {
		return now.Add(wait), true
	}
	for _, layout := range []string{"2006-01-02T15:04:05", "2006-01-02 15:04:05", "2006-01-02T15:04", "2006-01-02 15:04"} {
		for _, zone := range []string{"", "Z07:00", "Z0700", " Z07:00", " Z0700"} {
			if t, err := time.ParseInLocation(layout+zone, text, now.Location()); err == nil {
				return t, true
			}
		}
	}
	return time.Time{}, false
}
