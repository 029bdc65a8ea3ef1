// Package ports measures requests to the port of an instance, beside two nginx proxies in a row: `make measure NAME=ports`.
//
// A Go worker starts one server, and all routes lead to that process, so only the way there differs. The worker reaches only one
// node, as behind a load balancer, so requests to another node are relayed. All routes stay up for the whole run. Each load
// is measured on one route after the other, and the order is reversed in every second round. So a ratio compares figures that
// are only seconds apart.
package ports

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// The names of the routes.
const (
	direct  = "direct"
	nginx   = "nginx"
	tunnel  = "limpet"
	relayed = "limpet-relayed"
)

// warmUpShare is the part of a measurement's duration for which its load runs before it.
const warmUpShare = 5

// Options selects what [Run] measures.
type Options struct {
	// Routes and Loads contain some of [RouteNames] and [LoadNames].
	Routes, Loads []string
	Rounds        int
	Duration      time.Duration
	// ProfileDir, if set, gets CPU profiles of the nodes and the worker, from one more round that isn't counted.
	ProfileDir string
}

// RouteNames returns the names of all routes.
func RouteNames() []string { return []string{direct, nginx, tunnel, relayed} }

// route is a way to the server.
type route struct {
	address string
	// prefix comes before the server's path, and token is empty if the route needs none.
	prefix, token string
}

type trial struct {
	Options
	*testbed.Cluster

	client *limpet.Client
	routes map[string]route
}

// Run writes its progress to log, and the table to out. A failed request or a wrong answer ends it.
func Run(ctx context.Context, o Options, out, log io.Writer) error {
	m := bench.ThisMachine()
	setting := fmt.Sprintf("Measured %s on %d cores (%s), load average %.1f before the start. Rounds: %d. Each measurement takes %v.",
		time.Now().Format(time.DateOnly), m.Cores, m.CPU, m.Load1, o.Rounds, o.Duration)
	if slices.Contains(o.Routes, nginx) {
		version, err := exec.CommandContext(ctx, nginxProgram(), "-v").CombinedOutput()
		if err != nil {
			return fmt.Errorf("run nginx -v: %w", err)
		}
		setting += " " + strings.TrimSpace(string(version)) + "."
	}
	selected := slices.DeleteFunc(loads(), func(l load) bool { return !slices.Contains(o.Loads, l.name) })
	return testbed.RunWithCluster(ctx, &devcluster.Cluster{}, func(ctx context.Context, c *testbed.Cluster) error {
		t := &trial{Options: o, Cluster: c}
		if err := t.startRoutes(ctx); err != nil {
			return err
		}
		measured := results{}
		for round := range o.Rounds {
			for _, l := range selected {
				for _, name := range testbed.InTurn(o.Routes, round) {
					s, err := l.measure(ctx, t.routes[name], o.Duration/warmUpShare, o.Duration)
					if err != nil {
						return fmt.Errorf("%s, %s: %w", l.name, name, err)
					}
					fmt.Fprintf(log, "round %d of %d, %s, %s: %s %s\n", round+1, o.Rounds, l.name, name, testbed.Number(s.rate, 0), l.unit)
					measured[cell{l.name, name}] = append(measured[cell{l.name, name}], s)
				}
			}
		}
		fmt.Fprintf(out, "%s\n\n", setting)
		measured.write(out, selected, o.Routes)
		if o.ProfileDir == "" {
			return nil
		}
		return t.writeProfiles(ctx, selected)
	})
}

// startRoutes starts the worker, its server and the proxies, and waits until each selected route answers.
func (t *trial) startRoutes(ctx context.Context) error {
	server, err := t.startServer(ctx)
	if err != nil {
		return err
	}
	atNode := func(n int) route {
		return route{strings.TrimPrefix(t.HTTP(n), "http://"), "/api/v1/port/" + class + "/" + key + "/web", t.AdminToken}
	}
	t.routes = map[string]route{direct: {address: server}, tunnel: atNode(reachableNode), relayed: atNode(unreachableNode)}
	if slices.Contains(t.Routes, nginx) {
		address := server
		for _, name := range []string{"nginx-inner", "nginx-outer"} {
			if address, err = startNginx(ctx, t.Site(), name, address); err != nil {
				return err
			}
		}
		t.routes[nginx] = route{address: address}
	}
	for _, name := range t.Routes {
		err := testbed.Retry(ctx, time.Minute, func() error {
			_, err := loads()[0].measure(ctx, t.routes[name], 0, time.Millisecond)
			return err
		})
		if err != nil {
			return fmt.Errorf("wait for the first answer of the route %s: %w", name, err)
		}
	}
	return nil
}

type cell struct{ load, route string }

// results has a sample for each round.
type results map[cell][]sample

func (r results) figures(c cell, figure func(sample) float64) (values []float64) {
	for _, s := range r[c] {
		values = append(values, figure(s))
	}
	return values
}

// write writes medians [minimum, maximum] of the rounds. A comparison uses the figures of the same round.
func (r results) write(out io.Writer, selected []load, routes []string) {
	rate, median, p99 := func(s sample) float64 { return s.rate }, func(s sample) float64 { return s.medianMs }, func(s sample) float64 { return s.p99Ms }
	table := testbed.NewTable(out, "Load", "Route", "Rate", "Ratio to nginx", "Median (ms)", "Added to direct (ms)", "p99 (ms)")
	for _, l := range selected {
		for _, name := range routes {
			c := cell{l.name, name}
			var ratios, medians, added, tails []float64
			if name != nginx {
				ratios = testbed.Ratios(r.figures(c, rate), r.figures(cell{l.name, nginx}, rate))
			}
			if l.unit != bulkUnit {
				medians, tails = r.figures(c, median), r.figures(c, p99)
				for round, base := range r[cell{l.name, direct}] {
					if name != direct {
						added = append(added, medians[round]-base.medianMs)
					}
				}
			}
			table.Row(l.name, name, testbed.Spread(r.figures(c, rate), 0)+" "+l.unit, testbed.Spread(ratios, 2),
				testbed.Spread(medians, 2), testbed.Spread(added, 2), testbed.Spread(tails, 2))
		}
	}
}
