package agent

import (
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// DevMode adapts an agent to `limpet dev`, where a person waits for each restart, and programs often run below a
// launcher such as `go run` or `npx`. The agent then notices the end of a drain sooner, gives all processes of the program
// the time to exit, and makes sure that they end even if the agent is killed.
//
// All functions must be set. They can be called from any goroutine, and must not block.
type DevMode struct {
	// Env replaces the agent's own environment as the basis of the program's.
	Env []string
	// OnServing is called when a worker of the program can get tasks, and again after each reconnection.
	OnServing func(workerName string)
	// OnAttempt is called before the program gets a task, and when the attempt is reported as ended, is cancelled,
	// or is refused its resource.
	OnAttempt func(taskRun string, isRunning bool)
	// OnDraining is called repeatedly while a drain waits.
	OnDraining func(*limpetv1.DrainInfo)
	// OnDrained is called when the drain is over, just before the program is asked to exit.
	OnDrained func()
	// OnExit is called when the program has exited, with a text such as "ended with status 1".
	OnExit func(how string)
}

// These times apply with a [DevMode].
const (
	developmentDrainPollInterval = 25 * time.Millisecond
	developmentExitReportTimeout = 3 * time.Second
	groupPollInterval            = 10 * time.Millisecond
	// killedGroupTimeout limits the wait for killed processes, which release their ports only when they have exited.
	killedGroupTimeout = 2 * time.Second
)

// endGroup ends the processes that remain after the first process of the program. A launcher can exit on SIGTERM long before
// its child, so during a stop they may run until the stop kills them.
func (p *process) endGroup() {
	for p.mayFinish.Load() && p.group.hasProcesses() {
		time.Sleep(groupPollInterval)
	}
	_ = p.signal(syscall.SIGKILL)
	for end := time.Now().Add(killedGroupTimeout); p.group.hasProcesses() && time.Now().Before(end); {
		time.Sleep(groupPollInterval)
	}
}
