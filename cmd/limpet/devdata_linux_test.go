package main

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// notebook counts its calls twice: in its state, and in its folder.
type notebook struct {
	limpet.Stored[struct{ Calls int }]

	Files limpet.Folder `sticky:"HARD"`
}

func declareNotebook(c *limpet.Client) *limpet.Class[*notebook] {
	class := limpet.NewClass(c, "notebook", func() *notebook { return &notebook{} }, limpet.ClassOptions{})
	limpet.NewMethod(class, "write", func(x *notebook, _ limpet.Context, _ struct{}) (string, error) {
		x.State.Calls++
		file := filepath.Join(x.Files.Path(), "marks")
		marks := readLine(file) + "x"
		return fmt.Sprint(x.State.Calls, marks), os.WriteFile(file, []byte(marks), 0o600)
	})
	return class
}

func (p *devProject) cluster() *devcluster.Cluster {
	p.t.Helper()
	d, err := devcluster.Load(filepath.Join(p.dir, devcluster.DefaultDir))
	if err != nil {
		p.t.Fatal(err)
	}
	return d
}

// startAgain starts another `limpet dev` in the project, and waits until its program serves.
func (p *devProject) startAgain(flags ...string) *devProject {
	p.t.Helper()
	next := &devProject{t: p.t, dir: p.dir, home: p.home}
	next.start(flags...)
	next.out.await(p.t, "version 1 serves")
	next.flags = []string{"--addr", next.cluster().GRPC(0), "--token-file", filepath.Join(p.dir, devTokenFile())}
	return next
}

func (p *devProject) interrupt() {
	p.t.Helper()
	if err := cmp.Or(p.cmd.Process.Signal(os.Interrupt), p.cmd.Wait()); err != nil {
		p.t.Fatal(err)
	}
}

func (p *devProject) wantNotebook(want string) {
	p.t.Helper()
	p.wantAnswer(startBackgroundCall(p.t, p.flags, "notebook/a", "write"), want)
}

func (p *devProject) wantRefusal(text string, flags ...string) {
	p.t.Helper()
	cmd := exec.CommandContext(p.t.Context(), os.Args[0], append([]string{"dev"}, flags...)...)
	cmd.Dir, cmd.Env = p.dir, append(os.Environ(), "HOME="+p.home)
	if out, _ := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != exitConflict || !strings.Contains(string(out), text) {
		p.t.Errorf("%q: got %v and %s, want %q", flags, cmd.ProcessState, out, text)
	}
}

func TestDevKeepsDataAndFoldersUntilFresh(t *testing.T) {
	t.Parallel()
	p := startDevProject(t, "echo $$ > pid; "+reloadedVersionVariable+"="+notebookVersion+" exec '"+os.Args[0]+"'")
	p.out.await(t, "version 1 serves")
	p.wantNotebook("1x")
	p.wantRefusal("already runs", "--fresh")
	first := p.cluster()
	p.interrupt()
	if _, err := os.Stat(first.Path("env")); err == nil || readLine(first.Path(".gitignore")) != "*" {
		t.Error("the file env has outlived the cluster, or Git can see the data")
	}
	p.wantRefusal("--nodes 3 --fresh", "--nodes=3")

	// Another program has taken the ports.
	taken, err := new(net.ListenConfig).Listen(t.Context(), "tcp", first.GRPC(0))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = taken.Close() }()
	p = p.startAgain(fmt.Sprint("--base-port=", testkit.FreePorts(t)))
	p.wantNotebook("2xx")

	// The machine fails, so that nobody reports the end of the worker.
	if err := cmp.Or(p.cluster().Signal(0, syscall.SIGKILL), p.cmd.Process.Kill(), p.cluster().AwaitEnd(t.Context(), 0)); err != nil {
		t.Fatal(err)
	}
	_ = p.cmd.Wait()
	p.awaitExit(p.read("pid"))
	p = p.startAgain()
	if workers := runSuccessfully(t, append([]string{"worker", "list", "--no-headers"}, p.flags...)...); strings.Contains(workers, "suspect") || strings.Count(workers, " live ") != 1 {
		t.Errorf("the worker of the last start still has its lease:\n%s", workers)
	}
	p.wantNotebook("3xxx")
	p.interrupt()

	p = p.startAgain("--fresh", "--nodes=1", fmt.Sprint("--base-port=", testkit.FreePorts(t)))
	p.wantNotebook("1x")
	if marks, _ := filepath.Glob(filepath.Join(p.home, "limpet-dev/*/*/*/marks")); len(marks) != 1 {
		t.Errorf("after --fresh, the home directory has the folders %q, want one", marks)
	}
	p.interrupt()
}
