package agent

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// keyCountTimeout limits how long a stopping agent waits for the number of its sticky keys.
const keyCountTimeout = time.Second

// warnOfKeptKeys logs that sticky keys stay with the stopped program, because that loses their state if it was only in
// memory. The line has no number if no node answers, or if the token may not list keys.
func (a *Agent) warnOfKeptKeys(ctx context.Context) {
	if a.cfg.State == StateMemory {
		return
	}
	const keptKeysWarning = "sticky keys stay with the stopped worker, and get no free runs; if their state is in memory, use --state memory"
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), keyCountTimeout)
	defer cancel()
	var keys int64
	for _, worker := range a.proxy.workersThatKeepKeys() {
		err := a.callAnyNode(ctx, func(ctx context.Context, conn grpc.ClientConnInterface) error {
			res, err := limpetv1.NewAdminClient(conn).ListStickyKeys(ctx, &limpetv1.ListStickyKeysRequest{Worker: worker, Limit: 1})
			keys += res.GetBound()
			return err
		})
		if err != nil {
			a.log.Debug("could not count sticky keys", "worker", worker, "error", err)
			a.log.Warn("any remaining " + keptKeysWarning)
			return
		}
	}
	if keys > 0 {
		a.log.Warn(keptKeysWarning, "keys", keys)
	}
}

func (p *proxy) markServedKeys(worker string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.workers[worker]; w != nil {
		w.hasServedKeys = true
	}
}

// workersThatKeepKeys returns the IDs of the program's workers that have received a task with a sticky key, and don't
// hand over their keys in each drain.
func (p *proxy) workersThatKeepKeys() (workers []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, w := range p.workers {
		if w.hasServedKeys && !w.hasStateInMemory {
			workers = append(workers, id)
		}
	}
	return workers
}

// hasStateInMemory reports whether a label for sticky keys has the option state=memory.
func hasStateInMemory(labels map[string]*compat.WorkerLabels) bool {
	for name, label := range labels {
		if strings.HasPrefix(name, limpetv1.StickyKeyPrefix) && slices.Contains(strings.Fields(label.GetStrValue()), "state=memory") {
			return true
		}
	}
	return false
}
