package webhooks_test

import (
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

func TestReasonsMatchMetrics(t *testing.T) {
	var all []string
	for _, reason := range webhooks.Reasons() {
		all = append(all, string(reason))
	}
	if !slices.Equal(all, metrics.WebhookReasons()) {
		t.Errorf("got reasons %q, but the metrics have %q", all, metrics.WebhookReasons())
	}
}
