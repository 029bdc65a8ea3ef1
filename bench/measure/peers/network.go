package peers

import (
	"fmt"
	"net"
)

// `measure peers` starts the program in a network namespace that has only loopback. At each start, Restate asks GitHub for
// its latest release, even with telemetry off, and no setting prevents that. In the namespace, all ports are free too.

// Ports of the peers. Nodes use the first port, and the two after it. Limpet's nodes begin at 20000.
const (
	clientPort  = 19000
	clusterPort = 19010
	adminPort   = 19020
	workerPort  = 19030
)

// checkIsolation returns an error if this process could reach another machine.
func checkIsolation() error {
	interfaces, err := net.Interfaces()
	if err != nil {
		return err
	}
	for _, i := range interfaces {
		if i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0 {
			return fmt.Errorf("the network interface %s is up: the peers must have only loopback; use make peer-bench", i.Name)
		}
	}
	return nil
}

func loopback(port int) string { return fmt.Sprint("127.0.0.1:", port) }

// nodeURLs returns the URL of each node.
func nodeURLs(scheme string, firstPort int) (urls []string) {
	for n := range nodes {
		urls = append(urls, scheme+"://"+loopback(firstPort+n))
	}
	return urls
}
