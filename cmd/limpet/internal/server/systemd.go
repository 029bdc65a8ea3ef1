package server

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"
)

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
