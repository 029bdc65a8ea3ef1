package peers

import (
	"testing"
	"time"
)

// samplesWith returns a sample for each rate. The latencies grow with each round.
func samplesWith(rates ...float64) (samples []sample) {
	for round, rate := range rates {
		p50 := time.Duration(round+1) * time.Millisecond
		samples = append(samples, sample{rate: rate, p50: p50, p99: 10 * p50})
	}
	return samples
}

func TestTablesCompareTheSystemsRoundByRound(t *testing.T) {
	measured := results{
		{"go", 16, limpet}:  samplesWith(3000, 1000, 2000),
		{"go", 16, restate}: samplesWith(500, 400, 1000),
		// The measurement has ended early.
		{"go", 256, limpet}:  samplesWith(1_000_000, 3_000_000),
		{"go", 256, restate}: samplesWith(2_000_000),
	}
	measured[cell{"go", 16, restate}][0].failures.count = 2
	measured[cell{"go", 16, restate}][2].failures.count = 3
	want := `| Path | In flight | Limpet, calls/s | Restate, calls/s | Times Restate |
|---|---|---|---|---|
| HTTP to a Python class, 10,000 keys | 16 | | | |
| | 256 | | | |
| Go SDK, 10,000 keys | 16 | 2,000 [1,000, 3,000] | 500 [400, 1,000] | 2.50 [2.00, 6.00] |
| | 256 | 2,000,000 [1,000,000, 3,000,000] | 2,000,000 | 0.50 |

| Path | In flight | Limpet, p50 / p99 ms | Restate, p50 / p99 ms |
|---|---|---|---|
| HTTP to a Python class, 10,000 keys | 16 | | |
| | 256 | | |
| Go SDK, 10,000 keys | 16 | 2.0 / 20 | 2.0 / 20 |
| | 256 | 1.5 / 15 | 1.0 / 10 |

**Failed calls,** including the warm-ups:

* Go SDK, 16 in flight, Restate: 5
`
	if got := measured.markdown(selectPaths([]string{"python", "go"}, []string{"limpet", "restate"}, 0, []int{16, 256})); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestTablesWithoutLimpetHaveNoRatios(t *testing.T) {
	measured := results{{"go", 1, jetStream}: samplesWith(99.6)}
	want := `| Path | In flight | JetStream, calls/s |
|---|---|---|
| Go SDK, 10,000 keys | 1 | 100 |

| Path | In flight | JetStream, p50 / p99 ms |
|---|---|---|
| Go SDK, 10,000 keys | 1 | 1.0 / 10 |

No call failed.
`
	if got := measured.markdown(selectPaths([]string{"go"}, []string{"jetstream"}, 0, []int{1})); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestRowsOfStepsCountSteps(t *testing.T) {
	calls := sample{rate: 50, p50: 20 * time.Millisecond, p99: 300 * time.Millisecond}
	measured := results{{"python-steps", 1, limpet}: {calls.perStep()}}
	want := `| Path | In flight | Limpet, calls/s |
|---|---|---|
| Steps of a Python class, 1,000 keys | 1 | 500 |

| Path | In flight | Limpet, p50 / p99 ms |
|---|---|---|
| Steps of a Python class, 1,000 keys | 1 | 2.0 / 30 |

The rows of steps have steps/s, and the time of a call divided by its 10 steps.

No call failed.
`
	if got := measured.markdown(selectPaths([]string{"python-steps"}, []string{"limpet"}, 0, []int{1})); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}
