package main

import (
	"testing"
	"time"
)

func TestTimesAsPeopleTypeThem(t *testing.T) {
	monday := time.Date(2026, 12, 28, 9, 30, 0, 0, time.FixedZone("", 3600))
	const saturday = "2026-12-26T00:00:00+01:00 2026-12-26T23:59:59+01:00"
	const afternoon = "2026-12-26T14:00:00+01:00 2026-12-26T14:00:59+01:00"
	for want, texts := range map[string][]string{
		saturday:  {"2026-12-26", "2026/12/26", "Saturday", "sat", "last saturday", "Dec 26", "26 december", "December 26, 2026", " 26 Dec 2026 "},
		afternoon: {"2026-12-26 14:00", "2026-12-26T14:00+01:00", "saturday 14:00", "sat 2pm", "Dec 26 2:00PM"},
		"2026-12-26T14:00:00Z 2026-12-26T14:00:00Z":           {"2026-12-26T14:00:00Z"},
		"2026-12-27T00:00:00+01:00 2026-12-27T23:59:59+01:00": {"yesterday"},
		"2026-12-28T00:00:00+01:00 2026-12-28T23:59:59+01:00": {"today", "monday"},
		"2026-12-21T00:00:00+01:00 2026-12-21T23:59:59+01:00": {"last monday"},
		"2026-12-28T08:15:00+01:00 2026-12-28T08:15:00+01:00": {"08:15:00"},
		"2025-12-31T00:00:00+01:00 2025-12-31T23:59:59+01:00": {"Dec 31"},
		"72h0m0s": {"72h", "3d", "3 days ago", "3d ago", "72 hours"},
		"refused": {"", "26.12.2026", "12/11/2026", "2026-13-01", "25:00", "someday", "0001-01-01", "9999-01-01", "3", "3 cats ago"},
	} {
		for _, text := range texts {
			f, err := parseTimeFlag(text, monday)
			got := f.first.Format(time.RFC3339) + " " + f.last.Format(time.RFC3339)
			if err != nil {
				got = "refused"
			} else if f.first.IsZero() {
				got = f.ago.String()
			}
			if got != want {
				t.Errorf("%q is %s, want %s", text, got, want)
			}
		}
	}
}

func TestTimesWithoutAZoneAreLocal(t *testing.T) {
	newYork, err := time.LoadLocation("America/New_York")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 12, 22, 11, 0, 0, 0, newYork)
	for text, want := range map[string]string{
		"2026-12-22T11:45:10": "2026-12-22T16:45:10Z", "2026-12-22 11:45:10": "2026-12-22T16:45:10Z", "2026-12-22T11:45": "2026-12-22T16:45:00Z",
		"2026-12-22 11:45": "2026-12-22T16:45:00Z", "2026-07-01T11:45:10.5": "2026-07-01T15:45:10Z", "2026-12-22T11:45:10Z": "2026-12-22T11:45:10Z",
		"2026-12-22T11:45:10+01:00": "2026-12-22T10:45:10Z", "2026-12-22T11:45:10+0100": "2026-12-22T10:45:10Z", "2026-12-22 11:45 +01:00": "2026-12-22T10:45:00Z",
		"90m": "2026-12-22T17:30:00Z", "2d": "2026-12-24T16:00:00Z", "1w2h": "2026-12-29T18:00:00Z",
		"": "", "22/12/2026": "", "2026-13-01T00:00": "", "11:45": "", "tomorrow": "", "5": "",
	} {
		got, ok := parseLocalTime(text, now)
		if ok != (want != "") || (ok && got.UTC().Format(time.RFC3339) != want) {
			t.Errorf("%q: %s, %t, want %q", text, got, ok, want)
		}
	}
}
