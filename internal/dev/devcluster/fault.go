package devcluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Leader can be passed in place of the name of a node. It stands for the current leader.
const Leader = "leader"

// Member describes the process of a node, or of a worker of the demo.
type Member struct {
	Name   string `json:"name"`
	Worker bool   `json:"worker"`
	// PID is 0 if the process is not running.
	PID    int  `json:"pid"`
	Frozen bool `json:"frozen"`
}

// Act records a fault that was injected into a process, or the end of such a fault.
type Act struct {
	At time.Time `json:"at"`
	// Verb is kill, stop, freeze, thaw or start.
	Verb string `json:"verb"`
	Name string `json:"name"`
	// PID is the process that got the signal or was started.
	PID int `json:"pid"`
	// Led is true if the caller named the leader instead of a node.
	Led bool `json:"led,omitempty"`
}

// Members returns all nodes, and then all workers of the demo.
func (d *Cluster) Members() []Member {
	var out []Member
	for _, p := range d.allProcesses() {
		pid := d.pid(p)
		out = append(out, Member{Name: p.name, Worker: p.worker, PID: pid, Frozen: pid != 0 && isStopped(pid)})
	}
	return out
}

func (d *Cluster) allProcesses() []processSpec {
	var out []processSpec
	for n := range d.Nodes {
		out = append(out, d.node(n))
	}
	for _, name := range d.Workers {
		out = append(out, d.worker(name))
	}
	return out
}

// findProcess returns the node or worker with a name. The result led is true if the name was [Leader].
func (d *Cluster) findProcess(ctx context.Context, name string) (p processSpec, led bool, err error) {
	if name == Leader {
		if name, err = d.Leader(ctx); err != nil {
			return processSpec{}, false, err
		}
		led = true
	}
	all := d.allProcesses()
	if i := slices.IndexFunc(all, func(p processSpec) bool { return p.name == name }); i >= 0 {
		return all[i], led, nil
	}
	names := []string{Leader}
	for _, p := range all {
		names = append(names, p.name)
	}
	return processSpec{}, false, newErrorf(NotFound, "unknown name %q: this cluster has %s", name, strings.Join(names, ", "))
}

// Kill kills a process with SIGKILL, and waits until it has ended. The name is the name of a node or worker, or
// [Leader].
func (d *Cluster) Kill(ctx context.Context, name string) (Act, error) {
	p, act, err := d.injectFault(ctx, "kill", name, syscall.SIGKILL)
	if err != nil {
		return act, err
	}
	return act, d.awaitEnd(ctx, p)
}

// End sends SIGTERM to a process, so that it shuts down.
func (d *Cluster) End(ctx context.Context, name string) (Act, error) {
	_, act, err := d.injectFault(ctx, "stop", name, syscall.SIGTERM)
	return act, err
}

// Freeze stops a process until [Cluster.Thaw] is called, as if its machine hung.
func (d *Cluster) Freeze(ctx context.Context, name string) (Act, error) {
	_, act, err := d.injectFault(ctx, "freeze", name, freezeSignal)
	return act, err
}

// Thaw continues a frozen process.
func (d *Cluster) Thaw(ctx context.Context, name string) (Act, error) {
	_, act, err := d.injectFault(ctx, "thaw", name, thawSignal)
	return act, err
}

// injectFault records a fault and sends the signal.
func (d *Cluster) injectFault(ctx context.Context, verb, name string, s syscall.Signal) (p processSpec, act Act, err error) {
	p, led, err := d.findProcess(ctx, name)
	if err != nil {
		return p, Act{}, err
	}
	act = Act{At: time.Now(), Verb: verb, Name: p.name, PID: d.pid(p), Led: led}
	if act.PID == 0 {
		return p, act, newErrorf(Conflict, "%s is not running; start it with `limpet lab restart %s`", p.name, p.name)
	}
	// Record the fault first, so that readers of the records know that it may have interrupted a step.
	if err := d.recordAct(act); err != nil {
		return p, act, err
	}
	return p, act, d.signal(p, s)
}

// Restart starts a process. If it is running, Restart kills it first. The note is for the user; see
// [Cluster.StartAgain].
func (d *Cluster) Restart(ctx context.Context, name string) (act Act, note string, err error) {
	p, _, err := d.findProcess(ctx, name)
	if err != nil {
		return Act{}, "", err
	}
	if d.pid(p) != 0 {
		if _, err := d.Kill(ctx, p.name); err != nil {
			return Act{}, "", err
		}
	}
	act = Act{At: time.Now(), Verb: "start", Name: p.name}
	if p.worker {
		if _, err := d.spawn(p, true); err != nil {
			return act, "", err
		}
	} else if note, err = d.StartAgain(ctx, slices.IndexFunc(d.allProcesses(), func(o processSpec) bool { return o.name == p.name })); err != nil {
		return act, "", err
	}
	act.PID = d.pid(p)
	return act, note, d.recordAct(act)
}

func (d *Cluster) actsFile() string { return d.Path("acts.jsonl") }

func (d *Cluster) recordAct(a Act) error {
	raw, err := json.Marshal(a)
	if err != nil {
		return fmt.Errorf("record the fault: %w", err)
	}
	f, err := os.OpenFile(d.actsFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("record the fault: %w", err)
	}
	defer func() { _ = f.Close() }()
	if _, err := f.Write(append(raw, '\n')); err != nil {
		return fmt.Errorf("record the fault: %w", err)
	}
	return nil
}

// Acts returns all recorded faults, the oldest first.
func (d *Cluster) Acts() ([]Act, error) {
	raw, err := os.ReadFile(d.actsFile())
	if os.IsNotExist(err) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("read the recorded faults: %w", err)
	}
	var out []Act
	for line := range strings.Lines(string(raw)) {
		var a Act
		if err := json.Unmarshal([]byte(line), &a); err != nil {
			return nil, fmt.Errorf("read the recorded faults: %w", err)
		}
		out = append(out, a)
	}
	return out, nil
}
