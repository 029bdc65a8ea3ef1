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
	err = t.launchJetStream(ctx, func(urls []string) (err error) {
		call, err = t.sdks.JetStream(ctx, urls, max(t.highestLoad(), nodes))
		return err
	})
	return call, err
}

// startJetStreamAnswers starts the nodes, and waits until they serve answers.
func (t *turn) startJetStreamAnswers(ctx context.Context) (answer Answer, err error) {
	err = t.launchJetStream(ctx, func(urls []string) (err error) {
		answer, err = t.sdks.JetStreamAnswers(ctx, urls)
		return err
	})
	if err != nil {
		return nil, err
	}
	return answer, awaitFirstAnswers(ctx, answer)
}

// launchJetStream starts the nodes, and calls connect until it succeeds.
func (t *turn) launchJetStream(ctx context.Context, connect func(urls []string) error) error {
	routes := strings.Join(nodeURLs("nats", clusterPort), ", ")
	for n := range nodes {
		store := filepath.Join(t.Dir, strconv.Itoa(n+1))
		config := fmt.Sprintf(natsConfig, n+1, loopback(clientPort+n), store, loopback(clusterPort+n), routes)
		if err := t.launchNode(n, config, natsServer, "--config"); err != nil {
			return err
		}
	}
	return testbed.Retry(ctx, time.Minute, func() error { return connect(nodeURLs("nats", clientPort)) })
}
