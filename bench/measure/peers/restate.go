package peers

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

const restateServer = ".tools/bin/restate-server"

// restateConfig contains the settings of a node. As in Limpet, two nodes sync each change to disk before it counts. Few
// partitions are fastest on a small machine. With the default gossip-suspect-interval, each start would take some
// seconds longer.
const restateConfig = `
node-name = "node-%d"
base-dir = %q
auto-provision = %t
default-replication = 2
default-num-partitions = 3
gossip-suspect-interval = "500ms"
disable-telemetry = true
log-filter = "warn"
log-format = "compact"
log-disable-ansi-codes = true
listen-mode = "tcp"
bind-ip = "127.0.0.1"
advertised-host = "127.0.0.1"
bind-port = %d
ingress.bind-port = %d
admin.bind-port = %d
metadata-client.addresses = ["%s"]
`

// startRestate starts the nodes and the worker of the path, and registers the worker.
func (t *turn) startRestate(ctx context.Context) (Call, error) {
	members := strings.Join(nodeURLs("http", clusterPort), `", "`)
	for n := range nodes {
		config := fmt.Sprintf(restateConfig, n+1, t.Dir, n == 0, clusterPort+n, clientPort+n, adminPort+n, members)
		if err := t.launchNode(n, config, restateServer, "--config-file"); err != nil {
			return nil, err
		}
	}
	call, err := t.startRestateWorker(ctx)
	if err != nil {
		return nil, err
	}
	client := NewHTTPClient(ctx)
	return call, testbed.Retry(ctx, time.Minute, func() error {
		_, err := post(ctx, client, "http://"+loopback(adminPort)+"/deployments", "", `{"uri":"http://`+loopback(workerPort)+`"}`)
		return err
	})
}

func (t *turn) startRestateWorker(ctx context.Context) (Call, error) {
	urls := nodeURLs("http", clientPort)
	if t.path.language == golang {
		return t.sdks.Restate(ctx, urls, loopback(workerPort))
	}
	worker := []string{".cache/venv-restate/bin/python", testbed.Workers + "restate-sdk/for_restate.py"}
	if t.path.language == typeScript {
		worker = []string{"node", "--import", testbed.TypeScriptLoader, testbed.Workers + "restate-sdk/for_restate.mts"}
	}
	env := []string{fmt.Sprint("PORT=", workerPort), "RESTATE_LOGGING=WARN"} // the TypeScript SDK would log each call
	return newHTTPCall(ctx, urls, t.path.class, "", decodeRestateAnswer), t.Launch("worker", env, worker...)
}

func decodeRestateAnswer(body []byte) (answer int, err error) {
	err = json.Unmarshal(body, &answer)
	return answer, err
}
