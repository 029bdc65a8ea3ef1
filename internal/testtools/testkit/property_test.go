package testkit_test

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestEachRunTriesTheSameCases(t *testing.T) {
	var tried [2][]int
	for i := range tried {
		testkit.Check(t, func(r *rapid.T) { tried[i] = append(tried[i], rapid.Int().Draw(r, "n")) })
	}
	if len(tried[0]) < 2 || !slices.Equal(tried[0], tried[1]) {
		t.Errorf("got the cases %d, then %d; want the same", tried[0], tried[1])
	}
}
