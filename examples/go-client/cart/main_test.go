package main

import (
	"slices"
	"testing"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
)

func TestCartSurvivesKilledWorker(t *testing.T) {
	cluster := limpettest.New(t)
	carts, add := declare(cluster.Client())
	cluster.StartWorker(limpet.WithClasses(carts))

	cluster.KillWorkerBeforeNextResult() // a new worker gets the same call again
	if _, err := add.Call(t.Context(), "ann", Item{"lamp"}); err != nil {
		t.Fatal(err)
	}
	items, err := add.Call(t.Context(), "ann", Item{"chair"})
	if err != nil || !slices.Equal(items, []string{"lamp", "chair"}) {
		t.Errorf("got %q and the error %v", items, err)
	}
	cluster.Advance(24 * time.Hour)
	if _, exists, err := limpet.ReadState[Basket](t.Context(), cluster.Client(), "cart", "ann"); exists || err != nil {
		t.Errorf("the cart has not expired: %v", err)
	}
}
