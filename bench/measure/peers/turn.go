package peers

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"
)

// turn measures one path of one system.
type turn struct {
	*options
	site

	sdks   SDKs
	path   path
	system string
	report func(text string)
}

// run starts the system, adds a sample for each load to measured, and removes the system.
func (t *turn) run(ctx context.Context, measured results) error {
	ctx, err := t.open(ctx)
	if err != nil {
		return err
	}
	defer t.close()
	if err = t.measure(ctx, measured); ctx.Err() != nil {
		return context.Cause(ctx)
	} else if err != nil {
		return fmt.Errorf("%w%s", err, t.logTails())
	}
	return nil
}

func (t *turn) measure(ctx context.Context, measured results) error {
	began := time.Now()
	call, err := t.start(ctx)
	if err != nil {
		return err
	}
	if err = awaitAnswers(ctx, call); err != nil {
		return err
	}
	t.report(fmt.Sprintf("started in %.1f s", time.Since(began).Seconds()))

	began = time.Now()
	callers := newCallers(call, t.path.keys, t.path.class == counterClass)
	if err = callers.warmUp(ctx, t.highestLoad(), t.warmup); err != nil {
		return err
	}
	t.report(fmt.Sprintf("warmed up in %.1f s", time.Since(began).Seconds()))

	for _, load := range slices.Backward(t.path.loads) {
		s, err := callers.measure(ctx, load, t.duration)
		if err != nil {
			return err
		}
		t.report(fmt.Sprintf("%d in flight: %v", load, s))
		c := cell{t.path.name, load, t.system}
		measured[c] = append(measured[c], s)
	}
	return nil
}

func (t *turn) start(ctx context.Context) (Call, error) {
	switch t.system {
	case restate:
		return t.startRestate(ctx)
	case jetStream:
		return t.startJetStream(ctx)
	default:
		return t.startLimpet(ctx)
	}
}

func (t *turn) highestLoad() int { return slices.Max(t.path.loads) }

// awaitAnswers waits until each node has answered calls of several keys, which reach all partitions of Restate. The
// measurement doesn't use these keys.
func awaitAnswers(ctx context.Context, call Call) error {
	const keysForEachNode = 10
	for i := range nodes * keysForEachNode {
		err := retry(ctx, func() error {
			_, err := callWithTimeout(ctx, call, i%nodes, "ready"+strconv.Itoa(i))
			return err
		})
		if err != nil {
			return fmt.Errorf("wait for the first answers: %w", err)
		}
	}
	return nil
}

// retry calls try until it succeeds, for up to a minute. It returns the last error.
func retry(ctx context.Context, try func() error) error {
	const patience, pause = time.Minute, 100 * time.Millisecond
	end := time.Now().Add(patience)
	for {
		err := try()
		if err == nil || ctx.Err() != nil || time.Now().After(end) {
			return err
		}
		time.Sleep(pause)
	}
}
