package agent

import (
	"syscall"
	"time"
)

// These times apply in the mode for `limpet dev`, which the package internal/dev/agentdev describes.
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
