package attack

import (
	"context"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// All users of a machine can connect to the local port of an agent. Idle connections must not use up the file
// descriptors that the agent needs for its worker program and the nodes.
func TestIdleConnectionsDoNotBlockAgent(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	local, token := testkit.FreeAddr(t), c.token(t)
	agent := exec.CommandContext(context.WithoutCancel(t.Context()), "sh", "-c", `ulimit -n 300 && exec "$0" "$@"`,
		programPath, "agent", "--state=disk", "--data-dir", t.TempDir(), "--addr", c.addr(0, grpcPort), "--listen", local, "--drain-timeout", "1s", "--", "sleep", "600")
	agent.Env = append(os.Environ(), "LIMPET_TOKEN="+token)
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = agent.Process.Signal(syscall.SIGTERM)
		_ = agent.Wait()
	})
	mustServeNewClient(t, local, token)
	holdConnections(t, local, 400, greetHTTP2)
	mustServeNewClient(t, local, token)
}
