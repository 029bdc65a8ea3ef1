package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/limpet-dev/limpet/internal/shell"
	"github.com/limpet-dev/limpet/transport/handbook"
)

// programName returns the command with which the user can start this program in another terminal.
func programName() string { return programNameFor(os.Args[0], os.Getenv) }

// programNameFor returns the command for a program that was started as name, with the environment env.
func programNameFor(name string, env func(string) string) string {
	const npm = "npx limpet" // the npm package starts the program with this name
	switch {
	case name == npm:
		return npm
	case strings.ContainsRune(name, filepath.Separator) && filepath.Base(name) == "limpet":
		return shell.Quote(name)
	case env("UV") != "" && env("VIRTUAL_ENV") == "": // uvx sets only the first variable, and `uv run` sets both
		return "uvx limpet"
	}
	return "limpet"
}

// inCheckout reports whether the current directory is a checkout of Limpet, which contains example programs. Users of a
// package have no such programs.
func inCheckout() bool {
	_, err := os.Stat(filepath.Join("examples", "typescript", "package.json"))
	return err == nil
}

// handbookPage returns the URL of a page in the handbook, which each node serves. The parameter url is the HTTP address
// of the cluster.
func handbookPage(url, page string) string {
	return strings.TrimSuffix(url, "/") + handbook.Prefix + page
}

// shortDir returns the directory of the cluster, as a relative path if it is below the current directory.
func (d *devCommand) shortDir() string {
	where := d.cluster.Dir
	if cwd, err := os.Getwd(); err == nil {
		if rel, err := filepath.Rel(cwd, d.cluster.Dir); err == nil && !strings.HasPrefix(rel, "..") {
			where = "./" + rel
		}
	}
	return where
}

// programBanner returns the end of the banner if `limpet dev` runs a program, whose user needs no addresses.
func (d *devCommand) programBanner(link string) string {
	var b strings.Builder
	if link != "" {
		fmt.Fprintf(&b, "  Dashboard  %s   (works once, within 10 minutes)\n", link)
	}
	fmt.Fprintf(&b, "  Call       %s call CLASS/KEY METHOD [ARGUMENT]   (in another terminal, in this folder)\n", programName())
	fmt.Fprintf(&b, "  Variables  set -a; . %s; set +a", shell.Quote(d.shortDir()+"/env"))
	if d.dataDirFlag() == "" {
		b.WriteString("   (for curl, and for other folders)\n")
	} else {
		b.WriteString("   (other terminals need them)\n")
	}
	fmt.Fprintf(&b, "  Manual     %s\n", handbookPage(d.cluster.URL(), "classes"))
	b.WriteString("Ready. Saving a file restarts the program. Ctrl-C stops it and all nodes.\n")
	return b.String()
}

func (d *devCommand) printBanner(notes []string, leader, link string) {
	c, keep := &d.cluster, "deleted at the end unless you set --data-dir"
	if d.keepDataDir {
		keep = "kept"
	}
	var b strings.Builder
	fmt.Fprintf(&b, "limpet %s  development cluster (data in %s, %s)\n", version(), c.Dir, keep)
	for _, n := range notes {
		fmt.Fprintf(&b, "  note: %s\n", n)
	}
	if d.program.isSet() {
		_, _ = fmt.Fprint(d.io.out, b.String()+d.programBanner(link))
		return
	}
	for n := range c.Nodes {
		mark := ""
		if c.Name(n) == leader {
			mark = "*leader"
		}
		fmt.Fprintf(&b, "  %-7s %-8s grpc %s   %s   pid %d\n", c.Name(n), mark, c.GRPC(n), c.HTTP(n), c.PID(n))
	}
	if c.Balanced {
		fmt.Fprintf(&b, "  Any node         grpc %s   %s   (tokens contain this URL)\n", c.AnyGRPC(), c.URL())
	}
	fmt.Fprintf(&b, "  Browsers   %s   (needs a ticket; for pages on localhost)\n", c.BrowserURL())
	where := d.shortDir()
	if link != "" {
		fmt.Fprintf(&b, "  Dashboard  %s   (works once, within 10 minutes)\n", link)
	}
	fmt.Fprintf(&b, "  Token      %s/token\n\nConnect a published Hatchet SDK (TypeScript, Python, Ruby):\n", where)
	fmt.Fprintf(&b, "  export HATCHET_CLIENT_TOKEN=$(cat %s)\n", shell.Quote(where+"/token"))
	for _, line := range c.Env("")[1:] {
		fmt.Fprintf(&b, "  export %s\n", line)
	}
	fmt.Fprintf(&b, "Or set all variables at once:  set -a; . %s; set +a\n", shell.Quote(where+"/env"))
	if inCheckout() {
		fmt.Fprintf(&b, "Worker:    cd examples/typescript && npm ci && npm run worker     (then: npm run start)\n")
		fmt.Fprintf(&b, "           For Python, Go and Ruby, see examples/*/README.md. For a worker with an agent, see examples/agent.\n")
	} else {
		fmt.Fprintf(&b, "Worker:    to write and start one, see %s\n", handbookPage(c.URL(), "quickstart"))
		fmt.Fprintf(&b, "           For a worker with an agent, see %s\n", handbookPage(c.URL(), "ai-agent"))
	}
	fmt.Fprintf(&b, "Classes:   %[1]s dev -- python chat.py also runs your worker; then: %[1]s call chat/conv-17 say hello\n", programName())
	look := "Inspect:  "
	if where != "./.limpet-dev" { // only in ./.limpet-dev do commands find the cluster without environment variables
		look = "Inspect, with these variables:"
	}
	fmt.Fprintf(&b, "%[2]s %[1]s class list | %[1]s worker list | %[1]s run list | %[1]s pin list | %[1]s cluster status\n", programName(), look)
	fmt.Fprintf(&b, "Failures:  %[1]s lab kill leader%[2]s | %[1]s lab restart %[3]s%[2]s\n", programName(), d.dataDirFlag(), leader)
	if d.demo {
		fmt.Fprintf(&b, "           %[1]s lab kill gpu-2%[2]s | %[1]s lab restart gpu-2%[2]s | results: %[1]s lab status%[2]s\n", programName(), d.dataDirFlag())
	}
	fmt.Fprintf(&b, "Ready. Ctrl-C stops all nodes.\n")
	_, _ = fmt.Fprint(d.io.out, b.String())
}

// openInBrowser opens a link in the user's browser. If that fails, it prints a message.
func (d *devCommand) openInBrowser(ctx context.Context, link string) {
	open := "xdg-open"
	if runtime.GOOS == "darwin" {
		open = "open"
	}
	if err := exec.CommandContext(ctx, open, link).Start(); err != nil {
		_, _ = fmt.Fprintf(d.io.err, "could not open a browser: %v\n", err)
	}
}
