package server

import (
	"context"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// superviseInterval is the time between two checks that the node makes of its own state.
const superviseInterval = time.Second

// supervise checks the node until ctx is done. It reports the status to the service manager, which restarts the node if
// the reports stop. It also stops a new node if all other nodes refuse its cluster key.
func (p *program) supervise(ctx context.Context) {
	tick := time.NewTicker(superviseInterval)
	defer tick.Stop()
	said, beat, key := "", time.Now(), keyMismatch{}
	hasComparedSettings := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if err := p.checkKeyMismatch(&key, time.Now()); err != nil {
			p.reportFatal(err)
			return
		}
		status := "serves"
		if ok, why := p.node.Ready(); !ok {
			status = "waits: " + why
		} else if !hasComparedSettings {
			hasComparedSettings = true
			for _, text := range p.settings.ignoredInitialValues(new(p.node.View().Settings())) {
				p.log.Warn(text)
			}
		}
		var news []string
		if status != said {
			news, said = append(news, serviceStatus(status)), status
		}
		// Send the message for the watchdog twice as often as necessary, because one may be late.
		if every := p.serviceManager.watchdog / 2; every > 0 && time.Since(beat) >= every-superviseInterval {
			news, beat = append(news, serviceAlive), time.Now()
		}
		if len(news) > 0 {
			p.notifyManager(news...)
		}
	}
}

// keyMismatch records since when other hosts refuse the cluster key of this node, and whether the log contains a
// warning.
type keyMismatch struct {
	since  time.Time
	warned bool
}

// checkKeyMismatch returns an error if the node is new, and other hosts have refused its cluster key for keyRetryTime
// while no node accepted it. It does not return the error at once, because a host of another cluster may answer before
// the right nodes have started. It logs a warning about the first refusal.
func (p *program) checkKeyMismatch(d *keyMismatch, now time.Time) error {
	by, isNew := p.node.KeyMismatch()
	if by == "" {
		d.since = time.Time{}
		return nil
	}
	if d.since.IsZero() {
		d.since = now
	}
	if isNew && now.Sub(d.since) >= p.keyRetryTime {
		return clusterapi.Mark(fmt.Errorf("the node at %s refuses the cluster key of this node, and no other node accepts it; use the same cluster-key-file on all nodes, or remove hosts of other clusters from `join`, then start this node again", by), ErrKeyMismatch)
	}
	if !d.warned {
		d.warned = true
		next := "none, because this node is already part of a cluster"
		if isNew {
			next = "this node stops if no other node answers within " + p.keyRetryTime.String()
		}
		p.log.Warn("a host in `join` does not accept the cluster key of this node; if the host is a node of this cluster, give it the same key; otherwise, remove it from `join`", "at", by, "consequence", next)
	}
	return nil
}

// notifyManager sends messages to the service manager, if there is one.
func (p *program) notifyManager(what ...string) {
	if err := p.serviceManager.send(what...); err != nil {
		p.log.Warn("could not send the status of this node to the service manager", "error", err)
	}
}

// States for [serviceManager.send].
const (
	serviceReady     = "READY=1"
	serviceReloading = "RELOADING=1"
	serviceStopping  = "STOPPING=1"
	// serviceAlive must be sent regularly if [serviceManager.watchdog] is not 0.
	serviceAlive = "WATCHDOG=1"
)

// serviceStatus returns a state with a text that `systemctl status` shows.
func serviceStatus(text string) string { return "STATUS=" + text }

// serviceManager reports the state of this process to the program that started it, such as systemd. It uses the
// protocol of sd_notify: datagrams to the socket in the variable NOTIFY_SOCKET. Without a socket, it does nothing.
type serviceManager struct {
	socket string
	// watchdog is the time without [serviceAlive] after which the service manager ends this process. It is
	// 0 if there is no limit.
	watchdog time.Duration
}

// findServiceManager reads the variables of the service manager. It removes them from the environment,
// because programs that this process starts must not use them.
func findServiceManager() *serviceManager {
	m := &serviceManager{socket: os.Getenv("NOTIFY_SOCKET")}
	micros, err := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64)
	if pid := os.Getenv("WATCHDOG_PID"); m.socket != "" && err == nil && (pid == "" || pid == strconv.Itoa(os.Getpid())) {
		m.watchdog = time.Duration(micros) * time.Microsecond
	}
	for _, name := range []string{"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"} {
		_ = os.Unsetenv(name)
	}
	return m
}

// send sends the given states in one message.
func (m *serviceManager) send(states ...string) error {
	if m.socket == "" {
		return nil
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: m.socket, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("connect to the service manager: %w", err)
	}
	defer func() { _ = conn.Close() }()
	if _, err := conn.Write([]byte(strings.Join(states, "\n") + "\n")); err != nil {
		return fmt.Errorf("notify the service manager: %w", err)
	}
	return nil
}

// NotifyReady tells the service manager, if there is one, that this process is ready. It is for programs other than a node.
func NotifyReady() error { return findServiceManager().send(serviceReady) }
