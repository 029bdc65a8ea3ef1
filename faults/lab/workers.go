package lab

import (
	"cmp"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// workerProcess is a process with one or more workers. Its host has the same name.
type workerProcess struct {
	WorkerConfig

	token string
	// If agent is set, the program runs under `limpet agent`, with the additional flags agentFlags.
	agent      bool
	agentFlags []string
	// agentState is the value of --state, or empty for disk.
	agentState string
	// program is the command line of a worker program in another language. If it is nil, the process runs `limpet lab
	// worker`.
	program []string
	env     []string

	mu      sync.Mutex
	process *devcluster.Process
}

const (
	// The workers are divided among up to maxProcesses processes. agentProcesses of these processes run under an agent,
	// and contain only one worker each.
	maxProcesses   = 10
	agentProcesses = 2
	// workerSlots is the number of slots of each worker. With random faults, workers have only randomFaultSlots, so that
	// they are sometimes full.
	workerSlots      = 8
	randomFaultSlots = 2
)

// addWorkerProcesses prepares the worker processes for the configured number of workers, without starting them.
func (l *Lab) addWorkerProcesses() error {
	slots := workerSlots
	if l.cfg.Scenario == "" {
		slots = randomFaultSlots
	}
	left := l.cfg.Workers
	count := min(maxProcesses, left)
	for i := range count {
		w := &workerProcess{token: l.token, WorkerConfig: WorkerConfig{Name: "workers-" + strconv.Itoa(i+1), Count: left / (count - i), Slots: slots}}
		if i < agentProcesses && count > agentProcesses {
			w.Name, w.Count, w.agent, w.agentFlags = "agent-"+strconv.Itoa(i+1), 1, true, []string{"--restart", "always"}
		} else if i != count-1 || count == 1 { // the workers of the last process have neither an identity nor gossip, like workers with the published SDKs
			w.Identities, w.Gossip = true, true
		}
		left -= w.Count
		if err := l.addWorkerProcess(w); err != nil {
			return err
		}
	}
	if l.secondToken == "" {
		return nil
	}
	return l.addWorkerProcess(&workerProcess{
		token: l.secondToken, WorkerConfig: WorkerConfig{Name: secondTenant, Count: secondTenantWorkers, Slots: slots, Identities: true, Gossip: true},
	})
}

// addWorkerProcess adds a worker process to the lab, and creates its host.
func (l *Lab) addWorkerProcess(w *workerProcess) error {
	if _, err := l.hostNetwork.join(w.Name); err != nil {
		return err
	}
	w.Evidence = l.recordedTasks.dir
	l.mu.Lock()
	defer l.mu.Unlock()
	l.workerProcesses = append(l.workerProcesses, w)
	return nil
}

// workerCommand returns the command line that starts a worker process on its host.
func (l *Lab) workerCommand(w *workerProcess) []string {
	args := w.program
	if args == nil {
		args = append([]string{l.cfg.Self, "lab", "worker"}, w.args()...)
	}
	if w.agent {
		agent := []string{l.cfg.Bin, "agent", "--state", cmp.Or(w.agentState, "disk"), "--data-dir", filepath.Join(l.dir, "agents", w.Name), "--identity", w.Name, "--addr", strings.Join(l.addrs(), ",")}
		agent = append(agent, w.agentFlags...)
		args = append(append(agent, "--"), args...)
	}
	return l.hostNetwork.command(w.Name, args)
}

// addrs returns the gRPC addresses of all nodes.
func (l *Lab) addrs() (out []string) {
	for _, n := range l.nodes {
		out = append(out, n.grpc)
	}
	return out
}

// startWorkerProcess starts a worker process. It does nothing if the process is running.
func (l *Lab) startWorkerProcess(w *workerProcess) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.process.Running() {
		return nil
	}
	addrs := strings.Join(l.addrs(), ",")
	env := append(l.clientEnv(), "LIMPET_ADDR="+addrs, "LIMPET_TOKEN="+w.token, "HATCHET_CLIENT_HOST_PORT=ipv4:"+addrs, "HATCHET_CLIENT_TOKEN="+w.token)
	env = append(env, w.env...)
	p, err := devcluster.Command{Name: w.Name, Args: l.workerCommand(w), Env: env, Log: filepath.Join(l.dir, w.Name+".log")}.Start()
	if err != nil {
		return err
	}
	w.process = p
	l.history.Add(history.Event{Kind: history.WorkerAttach, Client: w.Name, Detail: "started"})
	return nil
}

// stopWorkerProcess sends a signal to a worker process, and waits until it has ended. With SIGTERM, the workers drain first.
func (l *Lab) stopWorkerProcess(w *workerProcess, s syscall.Signal) {
	p := w.currentProcess()
	if !p.Running() {
		return
	}
	l.history.Add(history.Event{Kind: history.WorkerStop, Client: w.Name, Detail: s.String()})
	const patience = 25 * time.Second
	_ = p.Stop(s, patience) // ignore the error, which means that a worker drained too long and was killed
}

// currentProcess returns the current or last process. It is nil before the first start.
func (w *workerProcess) currentProcess() *devcluster.Process {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.process
}

func (w *workerProcess) isRunning() bool { return w.currentProcess().Running() }

// workerName returns the name of the first worker in the process.
func (w *workerProcess) workerName() string {
	if w.program != nil {
		return w.Name
	}
	return numberedWorkerName(w.Name, 0)
}

// kill kills the process and, if it is an agent, the program under it. It waits until the process has ended.
func (w *workerProcess) kill() {
	w.signal(syscall.SIGKILL)
	w.currentProcess().Kill()
}

// signal sends a signal to the process. If it is an agent, signal also sends it to the program under the agent, which
// has its own process group.
func (w *workerProcess) signal(s syscall.Signal) {
	p := w.currentProcess()
	if !p.Running() {
		return
	}
	var children []int
	if w.agent {
		children = childrenOf(p.PID())
	}
	p.Signal(s)
	for _, pid := range children {
		_ = syscall.Kill(pid, s)
	}
}

// freezeWorkerProcess stops a worker process with SIGSTOP. The returned function continues it.
func (l *Lab) freezeWorkerProcess(w *workerProcess) (thaw func()) {
	l.history.Add(history.Event{Kind: history.WorkerFreeze, Client: w.Name})
	w.signal(syscall.SIGSTOP)
	return func() {
		l.history.Add(history.Event{Kind: history.WorkerThaw, Client: w.Name})
		w.signal(syscall.SIGCONT)
	}
}

// childrenOf returns the ids of the child processes of a process.
func childrenOf(pid int) (out []int) {
	threads, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/task/*/children")
	for _, file := range threads {
		raw, _ := os.ReadFile(file)
		for word := range strings.FieldsSeq(string(raw)) {
			if n, err := strconv.Atoi(word); err == nil {
				out = append(out, n)
			}
		}
	}
	return out
}
