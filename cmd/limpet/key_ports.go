package main

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file describes the ports of a key and their traffic, for `limpet key get`, `limpet key logs --port` and drains.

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

// colorCodes matches the colours that servers such as nodemon also write into a pipe. Other control sequences are shown as escapes.
var colorCodes = regexp.MustCompile(`\x1b\[[0-9;]*m`)

// showPortOutput prints up to limit of the latest lines of a port's processes.
func (c *client) showPortOutput(ctx context.Context, a limpetv1.AdminClient, name, portName string, limit int) error {
	described, err := a.DescribeKey(ctx, &limpetv1.DescribeKeyRequest{Name: name, WithPortOutput: true})
	if err != nil {
		return err
	}
	page := &keyPage{DescribeKeyResponse: described, name: cmp.Or(described.GetExactName(), name)}
	port, err := findPort(ctx, a, page, portName)
	if err != nil {
		return err
	}
	lines := slices.Collect(strings.Lines(port.GetOutput()))
	hasMore := len(lines) > limit
	lines = lines[max(0, len(lines)-limit):]
	if c.isForPrograms() {
		return c.printValue(map[string]any{"name": page.name, "port": portName, "output": strings.Join(lines, ""), "more": hasMore})
	}
	for _, line := range lines {
		c.printLine("%s", colorCodes.ReplaceAllString(strings.TrimRight(line, "\r\n"), ""))
	}
	switch {
	case hasMore:
		return c.printNote("%s", moreNote(true, "lines"))
	case port.GetProcess() == limpetv1.PortStatus_PROCESS_NONE:
		return c.printNote("the instance has started no process for the port %q; a server in the worker's own process writes to the worker's log", portName)
	case len(lines) == 0:
		return c.printNote("the port %q has no output; a server can buffer it, as Python does without PYTHONUNBUFFERED=1", portName)
	}
	return nil
}

// findPort returns a port of the key's instance, or an error that says why the key has no such port.
func findPort(ctx context.Context, a limpetv1.AdminClient, page *keyPage, name string) (*limpetv1.PortStatus, error) {
	var names []string
	for _, port := range page.GetPorts() {
		if port.GetName() == name {
			return port, nil
		}
		names = append(names, port.GetName())
	}
	keyGet := commandWithValue("limpet key get {}", page.name)
	var err error
	switch {
	case len(names) > 0:
		err = fmt.Errorf("the key %q has no port %q; %s", page.name, name, offerNames(name, "ports", names))
	case page.GetPortsError() != "":
		return nil, fmt.Errorf("can't read the output of the key %q: %s; see `%s`", page.name, page.GetPortsError(), keyGet)
	case page.GetHasPorts():
		err = fmt.Errorf("the key %q has no instance, and a port's output ends with its instance; a call or request loads the key, and `%s` shows failed loads", page.name, keyGet)
	default:
		advice := cmp.Or(describeMistypedClass(ctx, a, page.name), "without --port, the command prints the logs of its calls")
		err = fmt.Errorf("the key %q belongs to no class with ports; %s", page.name, advice)
	}
	return nil, &exitError{code: exitNotFound, err: err}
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
