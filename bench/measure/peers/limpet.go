package peers

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/gosdk"
	"github.com/limpet-dev/limpet/internal/devcluster"
)

// startLimpet starts the nodes with their default settings, and the worker of the path.
func (t *turn) startLimpet(ctx context.Context) (Call, error) {
	cluster := &devcluster.Cluster{
		Dir: filepath.Join(t.dir, "cluster"), LogDir: t.dir, Base: devcluster.TestPort(), Nodes: nodes, Program: t.program, NoFaults: true,
	}
	if _, err := cluster.Prepare(false); err != nil {
		return nil, err
	}
	t.atClose(func() { killNodes(cluster) })
	formed, err := cluster.Start(ctx)
	if err != nil {
		return nil, err
	}
	var addresses, urls []string
	for n := range nodes {
		addresses = append(addresses, cluster.GRPC(n))
		urls = append(urls, cluster.HTTP(n))
	}
	if t.path.language == golang {
		return t.startLimpetSDK(ctx, bench.Target{Addrs: addresses, Token: formed.Token})
	}
	// Restate doesn't limit the calls of a worker either.
	env := append(cluster.Env(formed.Token), "SLOTS="+strconv.Itoa(maxInFlight), "PYTHONPATH=sdk/python")
	worker := []string{".cache/venv/bin/python", "bench/measure/workers/for_limpet.py"}
	if t.path.language == typeScript {
		worker = []string{"node", "--import", typeScriptLoader, "bench/measure/workers/for_limpet.mts"}
	}
	return newHTTPCall(ctx, urls, "api/v1/call/"+t.path.class, formed.Token, decodeLimpetAnswer), t.launch("worker", env, worker...)
}

func decodeLimpetAnswer(body []byte) (int, error) {
	var response struct {
		Output int `json:"output"`
	}
	err := json.Unmarshal(body, &response)
	return response.Output, err
}

// startLimpetSDK starts the workers and the caller of `limpet bench throughput --keys` in this process.
func (t *turn) startLimpetSDK(ctx context.Context, target bench.Target) (Call, error) {
	o := &bench.Options{Target: target, Workers: nodes, Keys: t.path.keys, Sticky: "hard", Outstanding: t.highestLoad()}
	sdk, err := gosdk.Start(ctx, o, echoClass)
	if err != nil {
		return nil, err
	}
	t.atClose(sdk.Close)
	return func(ctx context.Context, _ int, key string) (int, error) {
		completed, err := sdk.Run(ctx, `{"key":"`+key+`"}`)
		if err == nil && !completed {
			err = errors.New("the run has failed")
		}
		return 1, err
	}, nil
}

// killNodes saves the time of an orderly stop, because the data is deleted anyway.
func killNodes(cluster *devcluster.Cluster) {
	for n := range nodes {
		_ = cluster.Signal(n, syscall.SIGKILL)
	}
	cluster.Stop()
}
