package ports

// This file has the worker, whose only instance starts the server, and the CPU profiles.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	limpet "github.com/limpet-dev/limpet/client"
)

const (
	// WorkerCommand is the first argument with which the program must call [RunWorker], with its second argument.
	WorkerCommand = "port-worker"

	class = "site"
	key   = "bench"
	// The worker has a tunnel only to reachableNode, so a relay always leads there.
	reachableNode   = 0
	unreachableNode = 2
)

type site struct {
	limpet.Instance

	Web limpet.Port
}

// Load starts the server.
func (s *site) Load(ctx limpet.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	return s.Web.Start(ctx, limpet.Command{Args: []string{self, ServerCommand}})
}

func (s *site) number(limpet.Context, any) (int, error) { return s.Web.Number(), nil }

type profileRequest struct {
	File     string        `json:"file"`
	Duration time.Duration `json:"duration"`
}

// profile writes a CPU profile of the worker's process.
func (*site) profile(ctx limpet.Context, request profileRequest) (bool, error) {
	if err := ctx.RefreshTimeout(request.Duration); err != nil {
		return false, err
	}
	file, err := os.Create(request.File)
	if err != nil {
		return false, err
	}
	if err = pprof.StartCPUProfile(file); err == nil {
		testbed.Sleep(ctx, request.Duration)
		pprof.StopCPUProfile()
	}
	return true, errors.Join(err, file.Close())
}

// RunWorker serves the class until ctx ends. It connects only to the node with the given gRPC address.
func RunWorker(ctx context.Context, node string) error {
	client, err := limpet.New(limpet.WithEndpoints(node), limpet.WithDialOptions(grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		if address != node {
			return nil, errors.New("the measurement hides this node from the worker")
		}
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})))
	if err != nil {
		return err
	}
	// The instance must also stay while only the other routes use its server.
	sites := limpet.NewClass(client, class, func() *site { return &site{} }, limpet.ClassOptions{Idle: 24 * time.Hour})
	limpet.NewMethod(sites, "number", (*site).number)
	limpet.NewMethod(sites, "profile", (*site).profile)
	w, err := limpet.NewWorker(client, "ports", limpet.WithClasses(sites))
	if err != nil {
		return err
	}
	return w.Run(ctx)
}

// startServer starts the worker, loads its key, and returns the address of the server.
func (t *trial) startServer(ctx context.Context) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	worker, err := t.StartWorker(ctx, nil, self, WorkerCommand, t.GRPC(reachableNode))
	if err != nil {
		return "", err
	}
	t.Site().Require(worker.Name, worker.Process)
	if t.client, err = t.NewClient(); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	number, err := limpet.NewCaller[any, int](t.client, class, "number").Call(ctx, key, nil)
	return "127.0.0.1:" + strconv.Itoa(number), err
}

// writeProfiles runs each load once more on Limpet's routes, and writes the files LOAD.ROUTE.PROCESS.pprof.
func (t *trial) writeProfiles(ctx context.Context, selected []load) error {
	if err := os.MkdirAll(t.ProfileDir, 0o750); err != nil {
		return err
	}
	nodes := map[string]map[string]int{tunnel: {"node": reachableNode}, relayed: {"node": unreachableNode, "relay": reachableNode}}
	duration := max(t.Duration.Round(time.Second), time.Second) // a node takes whole seconds
	for _, l := range selected {
		for _, name := range t.Routes {
			if nodes[name] == nil {
				continue
			}
			path := func(process string) string {
				return testbed.Abs(filepath.Join(t.ProfileDir, l.name+"."+name+"."+process+".pprof"))
			}
			group, ctx := errgroup.WithContext(ctx)
			group.Go(func() error {
				_, err := l.measure(ctx, t.routes[name], 0, duration)
				return err
			})
			group.Go(func() error {
				_, err := limpet.NewCaller[profileRequest, bool](t.client, class, "profile").Call(ctx, key, profileRequest{path("worker"), duration})
				return err
			})
			for process, n := range nodes[name] {
				group.Go(func() error { return t.writeNodeProfile(ctx, n, duration, path(process)) })
			}
			if err := group.Wait(); err != nil {
				return fmt.Errorf("profile %s, %s: %w", l.name, name, err)
			}
		}
	}
	return nil
}

func (t *trial) writeNodeProfile(ctx context.Context, n int, duration time.Duration, path string) error {
	url := fmt.Sprintf("%s/debug/pprof/profile?seconds=%.0f", t.HTTP(n), duration.Seconds())
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+t.AdminToken)
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = answer.Body.Close() }()
	profile, err := io.ReadAll(answer.Body)
	if err != nil {
		return err
	}
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s: %s", url, answer.Status, profile)
	}
	return os.WriteFile(path, profile, 0o600)
}
