package rest_test

import (
	"context"
	"encoding/hex"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// slowEventNode is a node on which each event takes 100 ms of expensive work.
type slowEventNode struct{ *transporttest.Node }

func (n slowEventNode) ProposeWithin(ctx context.Context, hold time.Duration, cmd fsm.Command) (fsm.Result, error) {
	if cmd.GetPushEvents() != nil {
		if err := cpubudget.Acquire(ctx); err != nil {
			return fsm.Result{}, err
		}
		time.Sleep(100 * time.Millisecond)
		cpubudget.Release(ctx)
	}
	return n.Node.ProposeWithin(ctx, hold, cmd)
}

// In an earlier build, requests to webhooks were charged to the same account as all other calls without a token, so
// they delayed each other.
func TestVerifiedWebhookIsChargedToItsTenant(t *testing.T) {
	testkit.Within(t, 100*time.Millisecond, func(t *testing.T) {
		budget := cpubudget.New(cpubudget.Config{Processors: 2})
		cluster := transporttest.New(t, transporttest.Config{Budget: budget})
		node := cluster.Nodes[0]
		b := &testCluster{tb: t, cluster: cluster, node: node, token: cluster.Token, budget: budget, contract: readContract(t), handler: rest.New(rest.Config{
			Backend: slowEventNode{node}, Verifier: node.Verifier, Metrics: node.Metrics, Budget: budget,
		})}
		path := b.createWebhook("h", "GENERIC", "HMAC", `"algorithm":"SHA256","encoding":"HEX","signatureHeaderName":"X-Signature","signingSecret":"s3cret"`)
		if w := b.callWebhook(path, webhookBody, map[string]string{"X-Signature": hex.EncodeToString(signature("s3cret", webhookBody))}); w.Code != http.StatusOK {
			t.Fatalf("the delivery gets %d %s, want 200", w.Code, w.Body)
		}
		// If two callers wait, the one that has used less of the budget goes first. Here, this is the caller without a
		// token.
		holder, end := budget.Begin(t.Context(), cpubudget.Caller{Tenant: "holder"})
		if err := cpubudget.Acquire(holder); err != nil {
			t.Fatal(err)
		}
		stranger, order := cpubudget.Caller{Address: "198.51.100.0"}, make(chan cpubudget.Caller, 2)
		for _, c := range []cpubudget.Caller{{Tenant: string(cluster.Tenant), Token: "x"}, stranger} {
			go func() {
				ctx, end := budget.Begin(t.Context(), c)
				defer end()
				if err := cpubudget.Acquire(ctx); err != nil {
					t.Error(err)
				}
				order <- c
			}()
			synctest.Wait()
		}
		end()
		if first := <-order; first != stranger {
			t.Error("the delivery was charged to callers without a token, want its tenant")
		}
		<-order
	})
}
