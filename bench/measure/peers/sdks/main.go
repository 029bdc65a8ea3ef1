// Command sdks is the helper of `measure peers`. It adds the Go SDKs of Restate and NATS to the package peers.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/limpet-dev/limpet/bench/measure/peers"
)

// input and output have the same JSON as the runs of `limpet bench throughput --keys`.
type (
	input struct {
		Key string `json:"key"`
	}
	output struct {
		OK bool `json:"ok"`
	}
)

// answer returns the result of a [peers.Call].
func (o output) answer() int {
	if o.OK {
		return 1
	}
	return 0
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	signal.Ignore(syscall.SIGPIPE) // Ctrl-C also ends a program such as tee, and the data must still be deleted
	sdks := peers.SDKs{Restate: startRestate, JetStream: startJetStream, JetStreamAnswers: startJetStreamAnswers}
	err := peers.Run(ctx, os.Args[1:], sdks, os.Stdout, os.Stderr)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
