package testkit

import "testing"

func TestReservedPortsAreFreeAndGivenOutOnce(t *testing.T) {
	given := map[int]bool{}
	for range portBlocks / 5 { // with so many blocks, a random choice alone would nearly always repeat one
		first := FreePorts(t)
		if given[first] || !arePortsFree(first, portsPerBlock-1) {
			t.Fatalf("the ports from %d were given out twice, or are in use", first)
		}
		given[first] = true
	}
}
