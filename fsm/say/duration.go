package say

import (
	"strconv"
	"strings"
	"time"
)

// Duration formats a configured time as users write it, with days and without parts that are zero: "7d", "1h30m".
func Duration(d time.Duration) string {
	const day = 24 * time.Hour
	text := ""
	if d >= day {
		if text, d = strconv.FormatInt(int64(d/day), 10)+"d", d%day; d == 0 {
			return text
		}
	}
	text += d.String()
	if d > 0 && d%time.Minute == 0 {
		text = strings.TrimSuffix(text, "0s")
	}
	if d > 0 && d%time.Hour == 0 {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}
