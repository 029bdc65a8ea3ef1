package peers

import (
	"context"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

const natsServer = ".tools/bin/nats-server"

// natsConfig contains the settings of a node. By default, JetStream would answer before its data is on disk.
const natsConfig = `
server_name: node-%d
listen: %q
jetstream { store_dir: %q, sync_interval: always }
cluster { name: peers, listen: %q, routes: [%s] }
`

// startJetStream starts the nodes, and the workers in this process.
func (t *turn) startJetStream(ctx context.Context) (call Call, err error) {
	routes := strings.Join(nodeURLs("nats", clusterPort), ", ")
	for n := range nodes {
		store := filepath.Join(t.Dir, strconv.Itoa(n+1))
		config := fmt.Sprintf(natsConfig, n+1, loopback(clientPort+n), store, loopback(clusterPort+n), routes)
		if err = t.launchNode(n, config, natsServer, "--config"); err != nil {
			return nil, err
		}
	}
	err = testbed.Retry(ctx, time.Minute, func() (err error) {
		call, err = t.sdks.JetStream(ctx, nodeURLs("nats", clientPort), max(t.highestLoad(), nodes))
		return err
	})
	return call, err
}
