//go:build unix

package supervisor

// This file is the caller's side of a supervisor.

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	// markVariable makes a program a supervisor. Its value is the number of held files.
	markVariable = "LIMPET_IS_PORT_SUPERVISOR"
	// The descriptors of a supervisor. They aren't the standard ones, which the initialization of another package could use.
	ordersDescriptor    = 3
	reportsDescriptor   = 4
	firstHeldDescriptor = 5

	// orphanPatience limits the wait for the group of a killed supervisor, whose zombies may never be removed.
	orphanPatience = 2 * time.Second
	orphanPause    = 5 * time.Millisecond
	// answerPatience limits the wait for the output from a supervisor that is suspended.
	answerPatience = 2 * time.Second
)

// order is a line for the supervisor. It has bytes, because JSON would change a path that isn't valid UTF-8. Zero bytes
// separate the items of Args and Env.
type order struct {
	Path  []byte        `json:"path,omitempty"`
	Args  []byte        `json:"args,omitempty"`
	Dir   []byte        `json:"dir,omitempty"`
	Env   []byte        `json:"env,omitempty"`
	Grace time.Duration `json:"grace,omitempty"`

	WantsOutput bool `json:"wants_output,omitempty"`
}

// report is a line from the supervisor.
type report struct {
	PID    int    `json:"pid,omitempty"`
	Status string `json:"status,omitempty"`
	// Output is the end of the output since the previous report. IsAnswer is true if an order has asked for it.
	Output   []byte `json:"new_output,omitempty"`
	IsAnswer bool   `json:"is_answer,omitempty"`
}

// Start starts the supervisor of a command. If the command itself can't be started, the process ends with a status that says why.
func Start(c Command) (*Process, error) {
	program, err := ownProgram()
	if err != nil {
		return nil, fmt.Errorf("find the worker's program, which supervises the process: %w", err)
	}
	theirOrders, orders, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer theirOrders.Close() //nolint:errcheck // the supervisor has a copy
	reports, theirReports, err := os.Pipe()
	if err != nil {
		_ = orders.Close()
		return nil, err
	}
	defer theirReports.Close() //nolint:errcheck // the supervisor has a copy
	cmd := &exec.Cmd{
		Path: program, Args: []string{"limpet-port-supervisor"},
		// Packages that are initialized earlier may need the caller's environment. One thread is enough, and needs less memory.
		Env:         append(os.Environ(), markVariable+"="+strconv.Itoa(len(c.Held)), "GOMAXPROCS=1"),
		ExtraFiles:  append([]*os.File{theirOrders, theirReports}, c.Held...),
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if err := cmd.Start(); err != nil {
		_, _ = orders.Close(), reports.Close()
		return nil, fmt.Errorf("start the supervisor of the process: %w", err)
	}
	_ = theirOrders.Close() // before the write, which would otherwise block if the supervisor dies
	p := &Process{supervisor: cmd.Process, orders: orders, ended: make(chan struct{}), gone: make(chan struct{}), question: make(chan chan struct{}, 1)}
	go p.watch(cmd, reports)
	p.send(order{Path: []byte(c.Path), Args: []byte(strings.Join(c.Args, "\x00")), Dir: []byte(c.Dir), Env: []byte(strings.Join(c.Env, "\x00")), Grace: c.Grace})
	return p, nil
}

// send ignores errors, because watch reports the end of the supervisor.
func (p *Process) send(o order) { _ = json.NewEncoder(p.orders).Encode(o) }

// Output returns the last lines that the processes have written to standard output and standard error, up to [MaxOutputBytes].
// If ctx ends or the supervisor doesn't answer, the latest lines can be missing.
func (p *Process) Output(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, answerPatience)
	defer cancel()
	answered := make(chan struct{})
	select {
	case p.question <- answered:
		p.send(order{WantsOutput: true})
	case <-p.ended:
	case <-ctx.Done():
	}
	select {
	case <-answered:
	case <-p.ended:
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return LastLines(string(p.output.bytes()), MaxOutputBytes)
}

// Stop sends SIGTERM to all processes, and SIGKILL after the grace. It doesn't wait.
func (p *Process) Stop() {
	p.send(order{})
	_ = p.supervisor.Signal(syscall.SIGCONT) // in case the supervisor was suspended
}

// Kill sends SIGKILL to all processes. It doesn't wait.
func (p *Process) Kill() {
	_ = p.orders.Close()
	_ = p.supervisor.Signal(syscall.SIGCONT)
}

// watch reads the reports until the supervisor exits. Unlike a wait for the process, that blocks no thread.
func (p *Process) watch(cmd *exec.Cmd, reports *os.File) {
	defer close(p.gone)
	var group int
	for lines := json.NewDecoder(reports); ; {
		var r report
		if lines.Decode(&r) != nil {
			break
		}
		if r.PID != 0 {
			group = r.PID
		}
		p.mu.Lock()
		p.output.write(r.Output)
		p.mu.Unlock()
		if r.IsAnswer {
			close(<-p.question)
		}
		if r.Status != "" && p.status == "" {
			p.status = r.Status
			close(p.ended)
		}
	}
	_, _ = reports.Close(), p.orders.Close()
	_ = cmd.Wait()
	// The state is nil if the program collects all its children itself.
	hasFailed := cmd.ProcessState != nil && !cmd.ProcessState.Success()
	if p.status == "" {
		hasFailed, p.status = true, fmt.Sprintf("has lost its supervisor (%v)", cmd.ProcessState)
		close(p.ended)
	}
	if hasFailed && group > 1 {
		for giveUp := time.Now().Add(orphanPatience); syscall.Kill(-group, syscall.SIGKILL) == nil && time.Now().Before(giveUp); {
			time.Sleep(orphanPause)
		}
	}
}
