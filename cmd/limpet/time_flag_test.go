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
