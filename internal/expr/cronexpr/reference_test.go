package cronexpr_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/expr/cronexpr"
)

var compareAllDays = flag.Bool("full", false, "compare all minutes of the years 2026 to 2030 (about a minute)")

// clockZones contains time zones that change their clocks differently: at midnight, by half an
// hour, in the southern hemisphere, or never.
var clockZones = []string{
	"UTC", "Europe/Berlin", "America/New_York", "America/Havana", "America/Santiago", "Africa/Cairo", "Asia/Beirut", "Australia/Lord_Howe",
	"Pacific/Chatham", "America/Nuuk",
}

// referenceExpression is a cron expression with five fields, as sets of values. It belongs to a second, simple
// implementation, with which the package is compared.
type referenceExpression struct {
	fields     [5]uint64
	everyDay   bool // one of the fields for days matches every day
	everyHour  bool // the field for hours matches every hour
	expression string
}

// parseReference parses an expression. The expression must be valid.
func parseReference(text string) referenceExpression {
	out := referenceExpression{expression: text}
	lowest, highest := [5]int{0, 0, 1, 1, 0}, [5]int{59, 23, 31, 12, 6}
	for i, field := range strings.Fields(text) {
		for item := range strings.SplitSeq(field, ",") {
			values, step, stepped := strings.Cut(item, "/")
			by := 1
			if stepped {
				by, _ = strconv.Atoi(step)
			}
			from, to := lowest[i], highest[i]
			if values != "*" {
				first, last, isRange := strings.Cut(values, "-")
				from, _ = strconv.Atoi(first)
				if isRange {
					to, _ = strconv.Atoi(last)
				} else if !stepped {
					to = from
				}
			} else if by == 1 && (i == 2 || i == 4) {
				out.everyDay = true
			}
			for ; from <= to; from += by {
				out.fields[i] |= 1 << from
			}
		}
	}
	out.everyHour = out.fields[1] == 1<<24-1
	return out
}

// matches reports whether the time that clocks show matches the expression.
func (m *referenceExpression) matches(shown time.Time) bool {
	if m.fields[0]>>shown.Minute()&1 == 0 || m.fields[1]>>shown.Hour()&1 == 0 || m.fields[3]>>shown.Month()&1 == 0 {
		return false
	}
	date, weekday := m.fields[2]>>shown.Day()&1 == 1, m.fields[4]>>shown.Weekday()&1 == 1
	if m.everyDay {
		return date && weekday
	}
	return date || weekday
}

// referenceTicks is the reference implementation. It returns the ticks of each expression between two
// times. It checks every minute, with the rules in docs/workflows/schedules.md.
func referenceTicks(all []referenceExpression, in *time.Location, from, to time.Time) [][]time.Time {
	out := make([][]time.Time, len(all))
	shownAt := func(at time.Time) time.Time {
		_, offset := at.In(in).Zone()
		return at.Add(time.Duration(offset) * time.Second)
	}
	latest := shownAt(from.Add(-12 * time.Hour)) // the latest time that the clocks have shown so far
	for at := from.Add(-12 * time.Hour); at.Before(to); at = at.Add(time.Minute) {
		shown := shownAt(at)
		for skipped := latest.Add(time.Minute); skipped.Before(shown); skipped = skipped.Add(time.Minute) {
			for i := range all {
				if all[i].matches(skipped) {
					out[i] = append(out[i], at.Add(skipped.Sub(latest)-time.Minute))
				}
			}
		}
		again := !shown.After(latest) && at.After(from.Add(-12*time.Hour))
		for i := range all {
			if (!again || all[i].everyHour) && all[i].matches(shown) {
				out[i] = append(out[i], at)
			}
		}
		if shown.After(latest) {
			latest = shown
		}
	}
	for i := range out {
		slices.SortFunc(out[i], time.Time.Compare)
		out[i] = slices.CompactFunc(out[i], time.Time.Equal)
		out[i] = slices.DeleteFunc(out[i], func(at time.Time) bool { return at.Before(from) || !at.Before(to) })
	}
	return out
}

// randomExpression returns a random expression. Most fields are simple, as in the expressions of users.
func randomExpression(r *rand.Rand) string {
	pick := func(of ...string) string { return of[r.IntN(len(of))] }
	return strings.Join([]string{
		pick("0", "30", "*/15", "*/60", "59", "5,45", "10-50/20", strconv.Itoa(r.IntN(60))),
		pick("*", "0", "1", "2", "0-2", "1,2", "3", "23", "*/2", "*/24", "22-23", strconv.Itoa(r.IntN(24))),
		pick("*", "*", "*", "1", "*/2", "*/31", "29", "25-31"),
		pick("*", "*", "*", "*/3", "3,10"),
		pick("*", "*", "*", "0", "1-5", "*/2", "5/2"),
	}, " ")
}

// The test compares the package with the reference implementation on the days around each change of the clocks, and on
// all days after a random one. With -full, it compares all days.
func TestTicksMatchReferenceImplementation(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	texts := []string{"0 * * * *", "10,20 * * * *", "0 0 * * *", "30 2 * * *", "0 0-2 * * *", "30 1,2 * * *", "0 0 * * 0", "0 0 1 * *", "*/60 * * * *"}
	for range 8 {
		texts = append(texts, randomExpression(r))
	}
	all := make([]referenceExpression, len(texts))
	for i, text := range texts {
		all[i] = parseReference(text)
	}
	begin, end := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC), time.Date(2031, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, zone := range clockZones {
		in, err := time.LoadLocation(zone)
		if err != nil {
			t.Fatal(err)
		}
		if *compareAllDays {
			compareTicks(t, all, in, begin, end)
			continue
		}
		compareTicks(t, all, in, begin.AddDate(0, 0, r.IntN(1800)), begin.AddDate(0, 0, 1805))
		for at := begin; ; {
			_, change := at.In(in).ZoneBounds()
			if at = change.UTC(); change.IsZero() || at.After(end) {
				break
			}
			compareTicks(t, all, in, at.Add(-15*time.Hour), at.Add(15*time.Hour))
		}
	}
}

// compareTicks checks that the package finds the same ticks between two times as the reference
// implementation.
func compareTicks(t *testing.T, all []referenceExpression, in *time.Location, from, to time.Time) {
	t.Helper()
	if !*compareAllDays && to.Sub(from) > 5*24*time.Hour {
		to = from.AddDate(0, 0, 2)
	}
	for i, want := range referenceTicks(all, in, from, to) {
		text := fmt.Sprintf("TZ=%s %s", in, all[i].expression)
		e, err := cronexpr.Parse(text)
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		last := from.Add(-time.Second)
		for n := 0; ; n++ {
			got := e.Next(last)
			if n == len(want) {
				if got.Before(to) && !got.IsZero() {
					t.Errorf("%s: the tick after %s is at %s, want none before %s", text, last.In(in), got.In(in), to.In(in))
				}
				break
			}
			if !got.Equal(want[n]) {
				t.Errorf("%s: the tick after %s is at %s, want %s", text, last.In(in), got.In(in), want[n].In(in))
				break
			}
			if before := e.Latest(got.Add(-time.Second)); (n > 0 && !before.Equal(last)) || !e.Latest(got).Equal(got) {
				t.Errorf("%s: the latest tick before %s is at %s, want %s", text, got.In(in), before.In(in), last.In(in))
				break
			}
			last = got
		}
	}
}

// Parse must accept unusual expressions that github.com/robfig/cron accepts, because workers can declare them.
func TestExpressionsOfOtherEngines(t *testing.T) {
	for _, c := range []struct{ text, next string }{ // next is the first tick after the first second of 2026, which is a Thursday
		{"*/60 * * * *", "2026-01-01T01:00:00Z"},
		{"0 */24 * * *", "2026-01-02T00:00:00Z"},
		{"0 0 */31 * *", "2026-02-01T00:00:00Z"},
		{"0 0 1 */12 *", "2027-01-01T00:00:00Z"},
		{"*/1000 * * * *", "2026-01-01T01:00:00Z"},
		{"0-5/6 * * * *", "2026-01-01T01:00:00Z"},
		{"30/30 * * * *", "2026-01-01T00:30:00Z"},
		{"*/60 * * * * *", "2026-01-01T00:01:00Z"},
		{"0 0 ? * 1", "2026-01-05T00:00:00Z"},
		{"0 0 * * 5/2", "2026-01-02T00:00:00Z"},
		{"0 0 * jan-mar Fri", "2026-01-02T00:00:00Z"},
		{"5,,10, * * * *", "2026-01-01T00:05:00Z"},
		{"05 +1 * * *", "2026-01-01T01:05:00Z"},
		{"  0\t9 * * * ", "2026-01-01T09:00:00Z"},
		{"TZ= 0 9 * * *", "2026-01-01T09:00:00Z"},
		{strings.TrimSuffix(strings.Repeat("0,1,2,3,4,5,6,7,8,9,10,", 20), ",") + " 9 * * *", "2026-01-01T09:00:00Z"},
		{"0 0 31 2 *", ""},
	} {
		e, err := cronexpr.Parse(c.text)
		if c.next == "" {
			if err != cronexpr.ErrNoTick || !e.Next(time.Now()).IsZero() { //nolint:errorlint // Parse returns this error itself
				t.Errorf("%q: got error %v, want %v", c.text, err, cronexpr.ErrNoTick)
			}
			continue
		}
		if err != nil {
			t.Errorf("%q: got error %v", c.text, err)
		} else if got := e.Next(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)); !got.Equal(parseTime(t, c.next)) {
			t.Errorf("%q: the next tick is at %s, want %s", c.text, got, c.next)
		}
	}
}
