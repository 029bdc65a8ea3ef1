// Package cronexpr parses cron expressions, and computes their times. An expression has five
// fields, or six with seconds at the beginning. It can contain names of months and days, and begin
// with a time zone, as in TZ=Europe/Berlin or CRON_TZ=Europe/Berlin. The aliases @yearly, @monthly,
// @weekly, @daily and @hourly are supported. The default time zone is UTC on every node.
//
// A time that matches an expression is a tick. If the clocks skip a time, its tick comes later, by
// the length of the gap. If a time occurs twice, only the first one is a tick, unless the
// expression matches every hour.
package cronexpr

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // for machines and images without a time zone database

	cron "github.com/netresearch/go-cron"
)

// MaxLength is the maximum length of an expression in bytes. A list of all minutes, hours and days has 320.
const MaxLength = 1000

// searchYears limits how many years ahead Next looks. February 29 can be 8 years away.
const searchYears = 9

// Expression is a parsed cron expression.
type Expression struct{ schedule *cron.SpecSchedule }

// ErrNoTick is the error for an expression with a date that does not exist, such as February 30.
var ErrNoTick = errors.New("there is no such day")

// Parse parses an expression. Workflows for other engines contain expressions for github.com/robfig/cron, so Parse
// accepts all of these, except for @every and for expressions that are longer than [MaxLength]. If the expression never
// matches, Parse returns it together with [ErrNoTick].
func Parse(text string) (Expression, error) {
	if strings.TrimSpace(text) == "" {
		return Expression{}, errors.New("must not be empty")
	}
	if len(text) > MaxLength {
		return Expression{}, fmt.Errorf("must have at most %d bytes", MaxLength)
	}
	parser := cron.MustNewParser(cron.SecondOptional | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.RobfigCompat).WithMaxSearchYears(searchYears)
	zoned := text
	if !strings.HasPrefix(text, "TZ=") && !strings.HasPrefix(text, "CRON_TZ=") {
		zoned = "TZ=UTC " + text
	} else if _, fields, ok := strings.Cut(text, "TZ= "); ok {
		zoned = "TZ=UTC " + fields
	}
	parsed, err := parser.Parse(zoned)
	if number, ok := errors.AsType[*strconv.NumError](err); ok && errors.Is(err, strconv.ErrSyntax) {
		return Expression{}, fmt.Errorf("must be a cron expression: %q is not a number, nor the name of a day or month such as MON or JAN", number.Num)
	}
	if err != nil {
		return Expression{}, fmt.Errorf("must be a cron expression: %w", err)
	}
	schedule, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return Expression{}, errors.New("must be a cron expression with fields, or an alias such as @daily; for every 5 minutes, use */5 in the minutes field")
	}
	e := Expression{schedule}
	if e.Next(time.Unix(0, 0)).IsZero() {
		return e, ErrNoTick
	}
	return e, nil
}

// maxClockChange is longer than any change of the clocks.
const maxClockChange = 3 * time.Hour

// Next returns the first tick later than after, or the zero time if there is none.
func (e Expression) Next(after time.Time) time.Time {
	clock := e.utcSchedule()
	at := clock.Next(e.clockTime(after))
	if at.IsZero() {
		return at
	}
	next := e.firstMomentShowing(at)
	shift := max(e.clockChange(after), e.clockChange(next))
	if shift == 0 {
		return next
	}
	// The clocks change near this time, so a later clock time may be an earlier moment. Compare all candidates.
	next = time.Time{}
	for at = clock.Next(e.clockTime(after).Add(-shift - time.Second)); !at.IsZero(); at = clock.Next(at) {
		if !next.IsZero() && at.Sub(e.clockTime(next)) > shift {
			break
		}
		for _, tick := range e.momentsShowing(at) {
			if tick.After(after) && (next.IsZero() || tick.Before(next)) {
				next = tick
			}
		}
	}
	return next
}

// Latest returns the last tick that is not later than until, or the zero time if there is none.
func (e Expression) Latest(until time.Time) time.Time {
	until = until.UTC().Truncate(time.Second)
	clock := e.utcSchedule()
	at := clock.Prev(e.clockTime(until).Add(time.Second))
	if at.IsZero() {
		return at
	}
	latest := e.firstMomentShowing(at)
	shift := max(e.clockChange(until), e.clockChange(latest))
	if shift == 0 {
		return latest
	}
	latest = time.Time{}
	for at = clock.Prev(e.clockTime(until).Add(shift + time.Second)); !at.IsZero(); at = clock.Prev(at) {
		if !latest.IsZero() && e.clockTime(latest).Sub(at) > shift {
			break
		}
		for _, tick := range e.momentsShowing(at) {
			if !tick.After(until) && tick.After(latest) {
				latest = tick
			}
		}
	}
	return latest
}

// momentsShowing returns the moments at which clocks show a local time that matches the expression. There are two if
// clocks show this time twice and the expression matches every hour.
func (e Expression) momentsShowing(shown time.Time) []time.Time {
	first := e.firstMomentShowing(shown)
	const allHours = 1<<24 - 1
	if e.schedule.Hour&allHours == allHours {
		if second := shown.Add(-e.utcOffset(first.Add(maxClockChange))); second.After(first) && e.clockTime(second).Equal(shown) {
			return []time.Time{first, second}
		}
	}
	return []time.Time{first}
}

// utcSchedule returns the schedule for a clock that never changes. Its times are local times, but written as UTC: 02:30
// UTC stands for 02:30 in the time zone of the expression.
func (e Expression) utcSchedule() *cron.SpecSchedule {
	s := *e.schedule
	s.Location = time.UTC
	return &s
}

// utcOffset returns the difference between the time zone and UTC at a moment.
func (e Expression) utcOffset(at time.Time) time.Duration {
	_, seconds := at.In(e.schedule.Location).Zone()
	return time.Duration(seconds) * time.Second
}

// clockTime returns the local time at a moment, but written as UTC. If clocks show 02:30, it returns 02:30 UTC.
func (e Expression) clockTime(at time.Time) time.Time { return at.UTC().Add(e.utcOffset(at)) }

// clockChange returns by how much the clocks change shortly before or after a moment, or 0 if they don't
// change.
func (e Expression) clockChange(at time.Time) time.Duration {
	return (e.utcOffset(at.Add(maxClockChange)) - e.utcOffset(at.Add(-maxClockChange))).Abs()
}

// firstMomentShowing returns the first moment at which clocks show a time. If clocks skip this time, the result is the
// moment at which they would have shown it without the change.
func (e Expression) firstMomentShowing(shown time.Time) time.Time {
	about := shown.Add(-e.utcOffset(shown.Add(-e.utcOffset(shown))))
	before, after := shown.Add(-e.utcOffset(about.Add(-maxClockChange))), shown.Add(-e.utcOffset(about.Add(maxClockChange)))
	if !e.clockTime(before).Equal(shown) && e.clockTime(after).Equal(shown) {
		return after
	}
	return before
}

// MissedKey is the key in the metadata of a cron that decides which missed times start a run after
// an outage.
const MissedKey = "limpet.missed"

// Values of [MissedKey].
const (
	MissedLast = "last" // the last missed time; this is the default
	MissedSkip = "skip" // no missed time
	MissedAll  = "all"  // all missed times, one after the other
)

// MissedPolicy returns the value of [MissedKey] in the metadata of a cron. It returns false if the
// value is invalid.
func MissedPolicy(metadata []byte) (string, bool) {
	var members map[string]json.RawMessage
	if json.Unmarshal(metadata, &members) != nil || members[MissedKey] == nil {
		return MissedLast, true
	}
	var word string
	if json.Unmarshal(members[MissedKey], &word) != nil {
		word = string(members[MissedKey])
	}
	return word, word == MissedLast || word == MissedSkip || word == MissedAll
}

// Metadata returns the metadata of a run that a cron starts: the cron's own metadata, which is a
// JSON object or empty, together with the cron's expression, its name and the time of the tick.
func Metadata(own []byte, expression, name string, tick time.Time) []byte {
	all := map[string]json.RawMessage{}
	if len(own) > 0 && json.Unmarshal(own, &all) != nil {
		all = map[string]json.RawMessage{} // can't happen, because the metadata was validated before
	}
	for key, value := range map[string]string{
		"hatchet__cron_expression": expression, "hatchet__cron_name": name, "hatchet__cron_scheduled_at": tick.UTC().Format(time.RFC3339),
	} {
		if text, err := json.Marshal(value); err == nil && value != "" {
			all[key] = text
		}
	}
	out, err := json.Marshal(all)
	if err != nil {
		return own
	}
	return out
}
