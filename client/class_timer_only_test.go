package limpet_test

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const timerOnlyRefusal = "only the timers of its key can call this method"

// checkout is a class whose method pay sets a timer for its method charge.
type checkout struct {
	cluster     *limpettest.Cluster
	pay, charge *limpet.Method[int, struct{}]
	charged     []int
}

func startCheckout(t *testing.T, opts ...limpet.Option) *checkout {
	t.Helper()
	c := &checkout{cluster: limpettest.New(t, append(opts, newCounterService(t).logOption())...)}
	class := limpet.NewClass(c.cluster.Client(), "checkout", func() *stepper { return &stepper{} }, limpet.ClassOptions{})
	c.charge = limpet.NewMethod(class, "charge", func(_ *stepper, _ limpet.Context, cents int) (struct{}, error) {
		c.charged = append(c.charged, cents)
		return struct{}{}, nil
	}, limpet.WithTimerOnly(), limpet.WithRetries(3))
	c.pay = limpet.NewMethod(class, "pay", func(_ *stepper, ctx limpet.Context, cents int) (struct{}, error) {
		if _, err := c.charge.Start(ctx, "other", cents); status.Code(err) != codes.InvalidArgument {
			t.Errorf("got the error %v for a call from a method, want a refusal", err)
		}
		return struct{}{}, c.charge.SetTimer(ctx, "charge", time.Minute, cents)
	})
	c.cluster.StartWorker(limpet.WithClasses(class))
	return c
}

func TestOnlyTimersCallATimerOnlyMethod(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := startCheckout(t)
		_, err := c.pay.Call(t.Context(), "k", 4000)
		wantNoError(t, err)
		for _, opts := range [][]limpet.RunOption{nil, {limpet.WithIdempotencyKey("i")}, {limpet.WithRunMetadata(map[string]any{limpetv1.MetadataPinCall: "x"})}} {
			_, err = c.charge.Call(t.Context(), "k", 1, opts...)
			wantText(t, fmt.Sprint(status.Code(err), err), "InvalidArgument", timerOnlyRefusal)
		}
		if c.cluster.Advance(time.Minute); fmt.Sprint(c.charged) != "[4000]" {
			t.Errorf("got the charges %v, want only the timer's", c.charged)
		}
	})
}

func TestWorkerRefusesACallOfATimerOnlyMethodThatTheClusterHasAccepted(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := startCheckout(t, intercept(func(request, _ any, send func() error) error {
			if r, ok := request.(*limpetv1.PutClassWorkflowRequest); ok {
				r.Options.TimerOnly = false // like an older worker
			}
			return send()
		}))
		_, err := c.charge.Call(t.Context(), "k", 1)
		if wantCode(t, err, limpet.CodeCrash, timerOnlyRefusal); len(c.charged) > 0 {
			t.Errorf("got the charges %v, want none", c.charged)
		}
	})
}

func TestTimerOnlyNeedsAStoredClass(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := limpettest.New(t).Client()
		none, option := limpet.ClassOptions{}, limpet.WithTimerOnly()
		for want, class := range map[string]limpet.WorkerOption{
			"embeds limpet.Stored":            declareNoOp(c, new(withoutHooks), none, option),
			"WithTimerOnly or WithShared":     declareNoOp(c, new(stepper), none, option, limpet.WithShared()),
			"WithTimerOnly or WithAtMostOnce": declareNoOp(c, new(stepper), none, option, limpet.WithAtMostOnce()),
		} {
			_, err := limpet.NewWorker(c, "w", class)
			wantText(t, fmt.Sprint(err), want)
		}
	})
}
