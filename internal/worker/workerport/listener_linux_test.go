package workerport

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strconv"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// takeNumber plays another key's server, which listens at the number of the port web.
func (f *fixture) takeNumber(network, host string, reusesPort bool) net.Listener {
	f.t.Helper()
	listener, err := listenAt(network, net.JoinHostPort(host, strconv.Itoa(f.Number("web"))), reusesPort)
	must(f.t, err)
	f.t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
			_ = c.Close()
		}
	}()
	return listener
}

func (f *fixture) wantForeignListener() {
	f.t.Helper()
	wantText(f.t, f.refusal("web", limpetv1.PortAnswer_FAILED).GetError(), "another server")
}

func TestAnotherServerTakesTheNumberDuringAStart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.listenPatience = 0
	wait := f.BeginStart(t.Context(), "web", f.server("gate"))
	f.awaitGate()
	other := f.takeNumber("tcp4", "127.0.0.1", false)
	if err := wait(); !errors.Is(err, errForeignListener) {
		t.Fatalf("got error %v, want %v", err, errForeignListener)
	}
	f.wantForeignListener()
	must(t, other.Close())
	f.touch("open")
	f.greet()
}

func TestAnotherServerTakesTheNumberDuringAReload(t *testing.T) {
	t.Parallel()
	for _, other := range [][2]string{{"tcp4", "127.0.0.1"}, {"tcp4", "0.0.0.0"}, {"tcp", "::"}} {
		f := newFixture(t)
		f.host.timing.listenPatience = 0
		first := f.start("reloading", "zombie")
		f.reload()
		listener := f.takeNumber(other[0], other[1], false)
		f.wantForeignListener()
		must(t, listener.Close())
		f.host.timing.listenPatience = f.host.timing.restartPatience
		f.touch("open")
		if hello, _ := f.greet(); hello.PID != first.PID {
			t.Errorf("%s: got process %d, want %d", other, hello.PID, first.PID)
		}
	}
}

func TestAnotherServerSharesTheNumber(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.listenPatience = 0
	f.start("reuse")
	other := f.takeNumber("tcp4", "127.0.0.1", true)
	for range 20 { // the kernel would give about half of them to each server
		f.wantForeignListener()
	}
	must(t, other.Close())
	f.greet()
}

func TestOwnListenersAreAccepted(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.stopGrace = 0
	f.start("at=::")
	f.start("hidden")
	for _, script := range []string{`"$0" server; exit`, `(setsid "$0" server &); sleep 100`, `"$0" server reuse & "$0" server reuse; exit`} {
		must(t, f.Start(t.Context(), "web", Command{Args: []string{"sh", "-c", script, testProgram()}}))
		f.greet()
	}
	f.takeNumber("tcp4", "127.0.0.2", false) // these two can't get a connection to 127.0.0.1
	f.takeNumber("tcp6", "::", false)
	f.greet()
}

// BenchmarkConnect measures a connection to a port's process, with and without the check of the listener.
func BenchmarkConnect(b *testing.B) {
	inst, err := NewHost(slog.Default()).Open(Spec{Ports: []PortSpec{{Name: "web"}}})
	check(err)
	defer inst.Close()
	check(inst.Start(b.Context(), "web", Command{Args: []string{testProgram(), "server"}}))
	p := inst.port("web")
	for _, isChecked := range []bool{false, true} {
		b.Run(fmt.Sprint("checked=", isChecked), func(b *testing.B) {
			for b.Loop() {
				var c *net.TCPConn
				if isChecked {
					c, err = p.process.dial(b.Context(), p.running)
				} else {
					c, err = p.dial(b.Context())
				}
				check(err)
				_, _ = io.ReadFull(c, make([]byte, 1))
				check(errors.Join(c.SetLinger(0), c.Close()))
			}
		})
	}
}
