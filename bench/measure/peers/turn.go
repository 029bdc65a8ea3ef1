package peers

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// turn measures one path of one system.
type turn struct {
	*options
	*testbed.Site

	sdks   SDKs
	path   path
	system string
	report func(text string)

	nodePIDs []int
}

// run starts the system, adds a sample for each load to measured or to streamed, and removes the system.
func (t *turn) run(ctx context.Context, measured results, streamed streamResults) error {
	return testbed.Run(ctx, func(ctx context.Context, site *testbed.Site) error {
		t.Site = site
		if t.path.name != streamsPath {
			return t.measure(ctx, measured)
		}
		result, err := t.measureStreams(ctx)
		if err == nil {
			streamed[t.system] = append(streamed[t.system], result)
		}
		return err
	})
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
		if t.path.class == stepsClass {
			s = s.perStep()
		}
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
		err := testbed.Retry(ctx, time.Minute, func() error {
			_, err := callWithTimeout(ctx, call, i%nodes, "ready"+strconv.Itoa(i))
			return err
		})
		if err != nil {
			return fmt.Errorf("wait for the first answers: %w", err)
		}
	}
	return nil
}

// launchNode starts a node of a peer. Its last argument is the name of a file that contains config.
func (t *turn) launchNode(n int, config string, args ...string) error {
	name := "node-" + strconv.Itoa(n+1)
	file := filepath.Join(t.Dir, name+".conf")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		return err
	}
	process, err := t.Start(name, []string{"DO_NOT_TRACK=true"}, append(args, file)...)
	if err == nil {
		t.Require(name, process)
		t.nodePIDs = append(t.nodePIDs, process.PID())
	}
	return err
}
