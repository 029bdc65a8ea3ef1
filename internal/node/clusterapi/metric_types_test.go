package clusterapi

import (
	"testing"
	"time"
)

func TestNilObserverIsIgnored(t *testing.T) {
	var took time.Duration
	Observer(nil).Observe(time.Second)
	Observer(func(d time.Duration) { took = d }).Observe(time.Second)
	if took != time.Second {
		t.Errorf("got %v, want 1s", took)
	}
}
