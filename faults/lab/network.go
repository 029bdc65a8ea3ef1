package lab

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// network connects the hosts of the lab: one for each node and each worker process, and one for the lab itself.
type network interface {
	// join adds a host to the network and returns its IP address.
	join(host string) (addr string, err error)
	// command returns the command line that executes args on a host.
	command(host string, args []string) []string
	// labAddr returns the IP address at which the other hosts reach this process.
	labAddr() string
	close()
}

// loopback is a network in which all hosts use 127.0.0.1. The lab can't inject faults into this network.
type loopback struct{}

func (loopback) join(string) (string, error)              { return "127.0.0.1", nil }
func (loopback) command(_ string, args []string) []string { return args }
func (loopback) labAddr() string                          { return "127.0.0.1" }
func (loopback) close()                                   {}

// link is a connection between two hosts in one direction.
type link struct{ from, to string }

// partition is a time in which the hosts in a were cut off from the hosts in b, in one direction or in both.
type partition struct {
	a, b         []string
	began, ended time.Time
}

// linkFaults contains the current faults of the network. It decides which packets are lost or delayed.
type linkFaults struct {
	mu        sync.Mutex
	cutCounts map[link]int             // link -> number of current faults that cut it
	loss      map[string]float64       // host -> share of its packets that are lost, in both directions
	delay     map[string]time.Duration // host -> delay of its packets, in both directions
	rand      *rand.Rand
	ended     []partition

	passed, dropped atomic.Uint64
}

func newLinkFaults(seed uint64) *linkFaults {
	return &linkFaults{
		cutCounts: map[link]int{}, loss: map[string]float64{}, delay: map[string]time.Duration{}, rand: rand.New(rand.NewPCG(seed, 1)), //nolint:gosec // repeatable on purpose
	}
}

// routePacket reports whether a packet arrives at its destination, and returns its delay.
func (w *linkFaults) routePacket(from, to string) (pass bool, delay time.Duration) {
	w.mu.Lock()
	pass = w.cutCounts[link{from, to}] == 0
	for _, host := range [...]string{from, to} {
		if share := w.loss[host]; pass && share > 0 && w.rand.Float64() < share {
			pass = false
		}
		delay += w.delay[host]
	}
	w.mu.Unlock()
	if pass {
		w.passed.Add(1)
	} else {
		w.dropped.Add(1)
	}
	return pass, delay
}

// disconnect cuts the links from all hosts in a to all hosts in b. Unless oneWay is true, it also cuts the links in the
// opposite direction. The returned function reconnects the hosts.
func (w *linkFaults) disconnect(a, b []string, oneWay bool) (reconnect func()) {
	var list []link
	for _, x := range a {
		for _, y := range b {
			if x == y {
				continue
			}
			list = append(list, link{x, y})
			if !oneWay {
				list = append(list, link{y, x})
			}
		}
	}
	w.addCuts(list, 1)
	began := time.Now()
	return func() {
		w.mu.Lock()
		w.ended = append(w.ended, partition{a, b, began, time.Now()})
		w.mu.Unlock()
		w.addCuts(list, -1)
	}
}

func (w *linkFaults) endedPartitions() []partition {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.ended)
}

func (w *linkFaults) addCuts(list []link, n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, x := range list {
		w.cutCounts[x] += n
	}
}

// degrade makes hosts lose a share of their packets, and delays their other packets. The returned function removes this
// fault.
func (w *linkFaults) degrade(hosts []string, loss float64, delay time.Duration) (restore func()) {
	set := func(sign float64) {
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, h := range hosts {
			w.loss[h] = max(0, w.loss[h]+sign*loss)
			w.delay[h] = max(0, w.delay[h]+time.Duration(sign)*delay)
			if sign < 0 && w.loss[h] < 1e-9 { // sums of fractions are not exact
				delete(w.loss, h)
			}
		}
	}
	set(1)
	return func() { set(-1) }
}

// hardwareAddr returns the MAC address of the host with this number.
func hardwareAddr(number int) string {
	return fmt.Sprintf("02:00:00:00:%02x:%02x", number>>8, number&0xff)
}
