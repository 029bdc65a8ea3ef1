package peers

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/gosdk"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// startLimpet starts the nodes with their default settings, and the worker of the path.
func (t *turn) startLimpet(ctx context.Context) (Call, error) {
	cluster, urls, err := t.startLimpetNodes(ctx)
	if err != nil {
		return nil, err
	}
	if t.path.language == golang {
		return t.startLimpetSDK(ctx, bench.Target{Addrs: cluster.Addresses(), Token: cluster.AdminToken})
	}
	return newHTTPCall(ctx, urls, "api/v1/call/"+t.path.class, cluster.AdminToken, decodeLimpetAnswer), t.launchLimpetWorker(cluster)
}

// startLimpetAnswers starts the nodes and the worker, and waits until they serve answers. It also returns a call without text.
func (t *turn) startLimpetAnswers(ctx context.Context) (Answer, Call, error) {
	cluster, urls, err := t.startLimpetNodes(ctx)
	if err == nil {
		err = t.launchLimpetWorker(cluster)
	}
	if err != nil {
		return nil, nil, err
	}
	answer := newHTTPAnswer(ctx, urls, cluster.AdminToken)
	return answer, newHTTPCall(ctx, urls, "api/v1/call/"+echoClass, cluster.AdminToken, decodeLimpetAnswer), awaitFirstAnswers(ctx, answer)
}

// startLimpetNodes returns a new cluster, and the HTTP addresses of its nodes.
func (t *turn) startLimpetNodes(ctx context.Context) (cluster *testbed.Cluster, urls []string, err error) {
	settings := &devcluster.Cluster{}
	if t.system == baseline {
		settings.Program = testbed.Abs(t.baseline)
	}
	if cluster, err = t.StartCluster(ctx, settings); err != nil {
		return nil, nil, err
	}
	for n := range nodes {
		urls, t.nodePIDs = append(urls, cluster.HTTP(n)), append(t.nodePIDs, cluster.PID(n))
	}
	return cluster, urls, nil
}

func (t *turn) launchLimpetWorker(cluster *testbed.Cluster) error {
	// Restate doesn't limit the calls of a worker either.
	env := append(cluster.LibraryEnv(), "SLOTS="+strconv.Itoa(maxInFlight))
	worker := []string{testbed.Python, testbed.Workers + "for_limpet.py"}
	if t.path.language == typeScript {
		worker = []string{"node", "--import", testbed.TypeScriptLoader, testbed.Workers + "for_limpet.mts"}
	}
	return t.Launch("worker", env, worker...)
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
	t.AtClose(sdk.Close)
	return func(ctx context.Context, _ int, key string) (int, error) {
		completed, err := sdk.Run(ctx, `{"key":"`+key+`"}`)
		if err == nil && !completed {
			err = errors.New("the run has failed")
		}
		return 1, err
	}, nil
}
