package main

import (
	"fmt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file describes the ports of a key and their traffic, for `limpet key get` and for drains.

// showKeyPorts prints the ports of the key's instance. It prints nothing without an instance.
func (c *client) showKeyPorts(p *keyPage) error {
	if len(p.GetPorts()) == 0 {
		return nil
	}
	c.printLine("")
	err := c.printTable("PORT NUMBER PROCESS RESTARTS CONNECTIONS +GRACE", rows(p.GetPorts(), func(x *limpetv1.PortStatus) []string {
		return []string{
			x.GetName(), fmt.Sprint(x.GetNumber()), describePortProcess(x.GetProcess()), fmt.Sprint(x.GetRestarts()),
			fmt.Sprint(x.GetConnections()), formatTimeLimit(float64(x.GetGraceMs()) / 1000),
		}
	}))
	for _, x := range p.GetPorts() {
		if x.GetProblem() != "" {
			c.printLine("")
			c.printLine("port %s: %s", x.GetName(), x.GetProblem())
		}
	}
	return err
}

func describePortProcess(process limpetv1.PortStatus_Process) string {
	switch process {
	case limpetv1.PortStatus_PROCESS_NONE:
		return "none started"
	case limpetv1.PortStatus_PROCESS_STARTING:
		return "starting"
	case limpetv1.PortStatus_PROCESS_RUNNING:
		return "running"
	case limpetv1.PortStatus_PROCESS_ENDED:
		return "ended; a request restarts it"
	}
	return "unknown"
}

// describeTraffic returns the effect of the requests at a key's ports, or "" if t is nil.
func describeTraffic(t *limpetv1.TrafficInfo) string {
	switch {
	case t == nil:
		return ""
	case t.GetLeaving():
		return "open requests must end first; they are cut in " + formatSeconds(t.GetGraceSeconds())
	case t.GetActive():
		return "requests keep the key busy"
	}
	return "open requests are silent, so they don't keep the key busy"
}
