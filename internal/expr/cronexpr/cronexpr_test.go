package cronexpr_test

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/internal/expr/cronexpr"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func parseTime(t *testing.T, text string) time.Time {
	t.Helper()
	x, err := time.Parse(time.RFC3339, text)
	if err != nil {
		t.Fatal(err)
	}
	return x
}

func TestNext(t *testing.T) {
	for _, c := range []struct{ text, after, next string }{
		{"*/5 * * * *", "2026-03-01T10:02:00Z", "2026-03-01T10:05:00Z"},
		{"* * * * * *", "2026-03-01T10:02:00Z", "2026-03-01T10:02:01Z"},
		{"0 9 * * MON-FRI", "2026-03-06T10:00:00Z", "2026-03-09T09:00:00Z"},
		{"0 0 13 * FRI", "2026-03-01T00:00:00Z", "2026-03-06T00:00:00Z"}, // every 13th and every Friday
		{"@daily", "2026-03-01T10:02:00Z", "2026-03-02T00:00:00Z"},
		{"TZ=Europe/Berlin 0 9 * * *", "2026-03-01T10:00:00Z", "2026-03-02T08:00:00Z"},
		{"CRON_TZ=Europe/Berlin 0 9 * * *", "2026-07-01T10:00:00Z", "2026-07-02T07:00:00Z"},
		{"0 0 29 2 *", "2026-03-01T00:00:00Z", "2028-02-29T00:00:00Z"},
		// Clocks skip the time from 2:00 to 3:00 on that day.
		{"TZ=Europe/Berlin 30 2 * * *", "2026-03-28T12:00:00Z", "2026-03-29T01:30:00Z"},
	} {
		e, err := cronexpr.Parse(c.text)
		if err != nil {
			t.Errorf("%s: got error %v", c.text, err)
			continue
		}
		if got := e.Next(parseTime(t, c.after)); !got.Equal(parseTime(t, c.next)) {
			t.Errorf("%s after %s: got %s, want %s", c.text, c.after, got, c.next)
		}
	}
}

func TestRepeatedHourHasOneTick(t *testing.T) {
	e, err := cronexpr.Parse("TZ=Europe/Berlin 30 2 * * *")
	if err != nil {
		t.Fatal(err)
	}
	first := e.Next(parseTime(t, "2026-10-24T12:00:00Z"))
	if next := e.Next(first); next.Sub(first) < 20*time.Hour {
		t.Errorf("got ticks at %s and %s, want one", first, next)
	}
}

func TestParseRejectsInvalidExpressions(t *testing.T) {
	for _, text := range []string{
		"", " ", "x", "* * * *", "* * * * * * *", "61 * * * *", "0 0 31 2 *", "@never", "TZ=", "TZ=0", "TZ=Nowhere/City * * * * *",
		"CRON_TZ=UTC", "*/0 * * * *", "@every 0s", "@every 5m", "@every x", string(make([]byte, 1000)), "* * * * \x00",
	} {
		if e, err := cronexpr.Parse(text); err == nil {
			t.Errorf("%q: got next tick at %s, want an error", text, e.Next(time.Now()))
		}
	}
}

func TestErrorNamesMisspeltDay(t *testing.T) {
	const want = `must be a cron expression: "FRY" is not a number, nor the name of a day or month such as MON or JAN`
	if _, err := cronexpr.Parse("0 9 * * MON-FRY"); err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestLatestAndNextAreConsistent(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		text := rapid.SampledFrom([]string{"* * * * * *", "*/7 * * * *", "13 4 * * *", "0 0 1 * *", "TZ=America/New_York 30 1 * * *", "@hourly"}).Draw(rt, "expression")
		e, err := cronexpr.Parse(text)
		if err != nil {
			rt.Fatal(err)
		}
		now := time.Unix(rapid.Int64Range(1.7e9, 2e9).Draw(rt, "now"), 0)
		next, latest := e.Next(now), e.Latest(now)
		if !next.After(now) || latest.After(now) || !e.Next(latest).Equal(next) {
			rt.Errorf("%s at %s: got latest %s, next %s, and %s after the latest", text, now.UTC(), latest, next, e.Next(latest))
		}
	})
}

// On the day of this test, clocks show 2:30 twice.
func TestLatestReturnsFirstOfRepeatedTimes(t *testing.T) {
	e, err := cronexpr.Parse("TZ=Europe/Berlin 30 2 * * *")
	if err != nil {
		t.Fatal(err)
	}
	first := time.Date(2026, 10, 25, 0, 30, 0, 0, time.UTC)
	for _, until := range []time.Time{first, first.Add(time.Hour), first.Add(2 * time.Hour)} {
		if got := e.Latest(until); !got.Equal(first) {
			t.Errorf("got latest tick %[2]s until %[1]s, want %[3]s", until, got, first)
		}
	}
}

func TestMetadata(t *testing.T) {
	tick := time.Date(2026, 1, 2, 4, 4, 5, 0, time.FixedZone("", 3600))
	const of = `"hatchet__cron_expression":"@daily",`
	for _, c := range []struct{ own, name, want string }{
		{"", "", `{` + of + `"hatchet__cron_scheduled_at":"2026-01-02T03:04:05Z"}`},
		{`{"a":1}`, "n", `{"a":1,` + of + `"hatchet__cron_name":"n","hatchet__cron_scheduled_at":"2026-01-02T03:04:05Z"}`},
	} {
		if got := string(cronexpr.Metadata([]byte(c.own), "@daily", c.name, tick)); got != c.want {
			t.Errorf("got metadata %s, want %s", got, c.want)
		}
	}
}

func FuzzExpression(f *testing.F) {
	f.Add("*/5 * * * *")
	f.Add("TZ=Europe/Berlin 0 9 * * 1-5")
	f.Fuzz(func(t *testing.T, text string) {
		e, err := cronexpr.Parse(text)
		if err != nil {
			return
		}
		now := time.Unix(1.8e9, 0)
		if next := e.Next(now); !next.IsZero() && !next.After(now) {
			t.Errorf("%q: got next tick %[3]s after %[2]s", text, now, next)
		}
		e.Latest(now)
	})
}

// The time zones change their clocks at different hours and by different amounts. A daily cron must
// have one tick each day, even if its time is skipped or occurs twice on that day. Latest must find
// the same ticks as Next.
func TestDailyCronHasOneTickEachDay(t *testing.T) {
	for _, zone := range []string{
		"Europe/Berlin", "America/New_York", "America/Havana", "America/Santiago", "Africa/Cairo", "Australia/Lord_Howe", "Australia/Sydney", "Asia/Kolkata",
	} {
		in, err := time.LoadLocation(zone)
		if err != nil {
			t.Fatal(err)
		}
		for _, clock := range []string{"30 0", "0 1", "45 1", "30 2", "0 3", "30 23"} {
			text := fmt.Sprintf("TZ=%s %s * * *", zone, clock)
			e, err := cronexpr.Parse(text)
			if err != nil {
				t.Fatal(err)
			}
			noon := time.Date(2025, 1, 1, 12, 0, 0, 0, in)
			last := noon.Add(-12*time.Hour - time.Second)
			for day := range 2 * 365 {
				date := noon.AddDate(0, 0, day).Format(time.DateOnly)
				tick := e.Next(last)
				if got := tick.In(in).Format(time.DateOnly); got != date {
					t.Errorf("%s: the tick after %s is at %s, want one on %s", text, last.In(in), tick.In(in), date)
					break
				}
				if got := e.Latest(tick.Add(time.Minute)); !got.Equal(tick) {
					t.Errorf("%s: a minute after the tick at %s the latest one is at %s", text, tick.In(in), got.In(in))
				}
				last = tick
			}
		}
	}
}
