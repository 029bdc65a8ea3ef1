package server

import (
	"net"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"
)

func TestServiceManagerSendsStatesAndRemovesItsVariables(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "notify")
	ln, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	t.Setenv("NOTIFY_SOCKET", socket)
	t.Setenv("WATCHDOG_USEC", "30000000")
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	n := findServiceManager()
	if n.watchdog != 30*time.Second || os.Getenv("NOTIFY_SOCKET")+os.Getenv("WATCHDOG_USEC")+os.Getenv("WATCHDOG_PID") != "" {
		t.Errorf("got %+v with environment %q, want a watchdog of 30s, and no variables of the service manager", n, os.Environ())
	}
	if err := n.send(serviceReady, serviceStatus("serves")); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 100)
	if k, err := ln.Read(got); err != nil || string(got[:k]) != "READY=1\nSTATUS=serves\n" {
		t.Errorf("got message %q, error %v; want READY and STATUS", got[:k], err)
	}
}

func TestWatchdogOfAnotherProcessIsIgnored(t *testing.T) {
	t.Setenv("NOTIFY_SOCKET", "/run/somewhere")
	t.Setenv("WATCHDOG_USEC", "30000000")
	t.Setenv("WATCHDOG_PID", "1")
	if n := findServiceManager(); n.watchdog != 0 {
		t.Errorf("got watchdog %s, want none", n.watchdog)
	}
	if n := findServiceManager(); n.socket != "" || n.send(serviceReady) != nil {
		t.Errorf("got %+v without a service manager", n)
	}
}
