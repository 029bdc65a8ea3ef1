package runfilter_test

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/transport/runfilter"
)

func TestErrorPattern(t *testing.T) {
	for line, want := range map[string]string{
		"":                                               "",
		"ConnectionRefusedError: no paper":               "ConnectionRefusedError: no paper",
		"TaskRunError: child 2 broke":                    "TaskRunError: child * broke",
		"document 17 of 2,000 took 1.25s":                "document * of * took *s",
		"doc-17 and doc17 on gpu-1":                      "doc-* and doc* on gpu-*",
		"dial tcp 10.0.0.7:5432: refused":                "dial tcp *: refused",
		"at 2026-12-26 14:03:11.123 in 0x1F":             "at * * in *",
		"no order ABCDEFAB-abcd-4bcd-abcd-abcdefabcdef.": "no order *.",
		"commit deadbeef and 9fceb02":                    "commit * and *",
		"No such customer: 'cus_NffrFeUfNVxHib'":         "No such customer: 'cus_*'",
		"job 01ARZ3NDEKTSV4RRFFQ69G5FAV failed":          "job * failed",
		"KeyError: 'faded' in create_subscription":       "KeyError: 'faded' in create_subscription",
		"Größe 12 überschritten: 失败 3":                   "Größe * überschritten: 失败 *",
	} {
		if got := runfilter.ErrorPattern(line); got != want {
			t.Errorf("%q has the pattern %q, want %q", line, got, want)
		}
	}
}

func TestErrorsWithOtherNumbersAndIDsHaveOnePattern(t *testing.T) {
	random := rand.NewChaCha8([32]byte{1})
	patterns := map[string]bool{}
	for i := range 2000 {
		id, _ := uuid.NewRandomFromReader(random)
		line := "item " + strings.Repeat("7", 1+i%9) + " of " + id.String() + " has the hash " + strings.ReplaceAll(id.String(), "-", "") + strings.Repeat(" and so on", 20)
		patterns[runfilter.ErrorPattern(line[:197])] = true
	}
	if len(patterns) != 1 {
		t.Errorf("got the patterns %v, want one", patterns)
	}
}
