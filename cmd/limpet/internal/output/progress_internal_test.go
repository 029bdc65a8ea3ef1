package output

import (
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestProgress(t *testing.T) {
	for name, c := range map[string]struct {
		columns       int
		first, second time.Duration // duration of two steps
		want          string
	}{
		"quick on a terminal": {80, time.Second, 900 * time.Millisecond, ""},
		"quick in a file":     {0, 5 * time.Second, 4 * time.Second, ""},
		"terminal":            {80, 2100 * time.Millisecond, 200 * time.Millisecond, "\rsaving: 1.0 KiB, 2s\x1b[K\rsending: 1.0 GiB of 4.0 GiB (25%), 2s\x1b[K\r\x1b[K"},
		"narrow terminal":     {10, 2100 * time.Millisecond, 0, "\r" + Cut("saving: 1.0 KiB", 9) + "\x1b[K\r\x1b[K"},
		"file":                {0, 25 * time.Second, 10 * time.Second, "saving: 1.0 KiB, 10s\nsaving: 1.0 KiB, 20s\nsending: 1.0 GiB of 4.0 GiB (25%), 30s\n"},
	} {
		testkit.Within(t, 2*time.Minute, func(t *testing.T) {
			var out strings.Builder
			p := newProgress(&out, func() int { return c.columns })
			p.Set("saving", 1<<10, 0)
			time.Sleep(c.first)
			p.Set("sending", 1<<30, 4<<30)
			time.Sleep(c.second)
			p.Clear()
			time.Sleep(time.Minute)
			if got := out.String(); got != c.want {
				t.Errorf("%s: got %q, want %q", name, got, c.want)
			}
		})
	}
}
