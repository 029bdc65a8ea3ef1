package workerport

// This file has the output of a port. A supervisor keeps the output of its running process, and sends it only on demand, so a
// server that floods its output costs the host nothing. The port keeps the output of the processes that have ended.

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

// errorOutputBytes is how much of the output an error contains.
const errorOutputBytes = 4 << 10

// Output returns the last lines of standard output and standard error of a port's processes, up to 64 KiB of valid UTF-8. A line
// that begins with "limpet:" follows each process that has ended or couldn't start. If a process is starting, Output first waits up
// to 10 s until it listens or ends.
func (inst *Instance) Output(ctx context.Context, name string) (string, error) {
	p := inst.port(name)
	if p == nil {
		return "", fmt.Errorf("read the output of the port %q: %w", name, errNoSuchPort)
	}
	if p.waitWhileStarting(ctx); ctx.Err() != nil {
		return "", context.Cause(ctx)
	}
	return p.output(ctx), nil
}

// waitWhileStarting waits up to slowStart until the port's process listens or ends.
func (p *port) waitWhileStarting(ctx context.Context) {
	for giveUp := time.Now().Add(p.inst.host.timing.slowStart); ctx.Err() == nil && time.Now().Before(giveUp); {
		p.inst.mu.Lock()
		isStarting, changed := p.process != nil && p.process.state == starting, p.inst.changed
		p.inst.mu.Unlock()
		if !isStarting {
			return
		}
		pause(ctx, time.Until(giveUp), changed)
	}
}

// output is like [Instance.Output], but doesn't wait for a start.
func (p *port) output(ctx context.Context) string {
	p.inst.mu.Lock()
	text, running := p.pastOutput, p.running
	p.inst.mu.Unlock()
	if running != nil {
		text += running.Output(ctx)
	}
	return supervisor.LastLines(text, supervisor.MaxOutputBytes)
}

// keepOutput adds the output of a process, and the reason for its end. The caller must hold the instance's mu.
func (p *port) keepOutput(output string, reason error) {
	if output != "" && !strings.HasSuffix(output, "\n") {
		output += "\n"
	}
	text := p.pastOutput + output + "limpet: " + strings.ReplaceAll(reason.Error(), "\n", "; ") + "\n"
	p.pastOutput = strings.Clone(supervisor.LastLines(text, supervisor.MaxOutputBytes))
}

// withOutput adds the last lines of output to an error.
func withOutput(err error, output string) error {
	if output = strings.TrimSpace(supervisor.LastLines(output, errorOutputBytes)); output == "" {
		return err
	}
	return fmt.Errorf("%w. Its last output:\n%s", err, output)
}
