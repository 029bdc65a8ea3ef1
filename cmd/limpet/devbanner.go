package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/limpet-dev/limpet/internal/text/shell"
	"github.com/limpet-dev/limpet/transport/handbook"
)

// npmProgramName is the name with which the npm package starts the program.
const npmProgramName = "npx limpet"

// programName returns the command with which the user can start this program in another terminal.
func programName() string { return programNameFor(os.Args[0], os.Getenv) }

// programNameFor returns the command for a program that was started as name, with the environment env.
func programNameFor(name string, env func(string) string) string {
	switch {
	case name == npmProgramName:
		return npmProgramName
	case strings.ContainsRune(name, filepath.Separator) && filepath.Base(name) == "limpet":
		return shell.Quote(name)
	case env("UV") != "" && env("VIRTUAL_ENV") == "": // uvx sets only the first variable, and `uv run` sets both
		return "uvx limpet"
	}
	return "limpet"
}

// quickstart is a page of the handbook, with the command that starts its worker.
type quickstart struct{ page, worker string }

// quickstartFor returns the quickstart in the language of the program's package.
func quickstartFor(program string) quickstart {
	if program == npmProgramName {
		return quickstart{"classes/quickstart-typescript", "node --import tsx worker.mts"}
	}
	return quickstart{"classes/quickstart-python", "python chat.py"}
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

// printBanner prints how to use the cluster: first with classes, and then with workflows.
func (d *devCommand) printBanner(notes []string, leader, link string) {
	var b strings.Builder
	if d.isTemporary() {
		fmt.Fprintf(&b, "limpet %s  development cluster (data in %s, deleted at the end)\n", version(), d.shortDir())
	} else {
		fmt.Fprintf(&b, "limpet %s  development cluster (data in %s, folders in %s)\n", version(), d.shortDir(), d.cluster.DiskPath())
		fmt.Fprintf(&b, "  Both are kept. To start empty: %s\n", d.freshCommand())
	}
	for _, n := range notes {
		fmt.Fprintf(&b, "  note: %s\n", n)
	}
	if d.program.isSet() {
		d.writeProgramSteps(&b, link)
	} else {
		d.writeAddresses(&b, leader)
		d.writeSteps(&b, leader, link)
	}
	_, _ = fmt.Fprint(d.io.out, b.String())
}

// writeProgramSteps writes the end of the banner if `limpet dev` runs a program, whose user needs no addresses.
func (d *devCommand) writeProgramSteps(b *strings.Builder, link string) {
	fmt.Fprintf(b, "  Call       %s call CLASS/KEY METHOD [ARGUMENT]   (in another terminal, in this folder)\n", programName())
	d.writeDashboard(b, link)
	use := "for curl, and for other folders"
	if d.dataDirFlag() != "" {
		use = "other terminals need them"
	}
	fmt.Fprintf(b, "  Variables  %s   (%s)\n", d.setVariablesCommand(), use)
	fmt.Fprintf(b, "  Manual     %s\n", handbookPage(d.cluster.URL(), "classes/classes"))
	b.WriteString("Ready. Saving a file restarts the program. Ctrl-C stops it and all nodes.\n")
}

func (d *devCommand) writeAddresses(b *strings.Builder, leader string) {
	c := &d.cluster
	for n := range c.Nodes {
		mark := ""
		if c.Name(n) == leader {
			mark = "*leader"
		}
		fmt.Fprintf(b, "  %-7s %-8s grpc %s   %s   pid %d\n", c.Name(n), mark, c.GRPC(n), c.HTTP(n), c.PID(n))
	}
	if c.Balanced {
		fmt.Fprintf(b, "  Any node         grpc %s   %s\n", c.AnyGRPC(), c.URL())
	}
	fmt.Fprintf(b, "  Browsers         %s   (for pages on localhost that have a ticket)\n", c.BrowserURL())
}

// writeSteps writes the steps of the quickstart.
func (d *devCommand) writeSteps(b *strings.Builder, leader, link string) {
	limpet, dataDir := programName(), d.dataDirFlag()
	if dataDir == "" { // only in the default directory do commands and libraries find the cluster without variables
		b.WriteString("\nClasses, in other terminals in this folder:\n")
	} else {
		fmt.Fprintf(b, "\nClasses, in other terminals:\n  Variables  %s\n", d.setVariablesCommand())
	}
	start := quickstartFor(limpet)
	fmt.Fprintf(b, "  Worker     %s   (copy it from %s)\n", start.worker, handbookPage(d.cluster.URL(), start.page))
	fmt.Fprintf(b, "  Call       %s call chat/conv-17 say hello\n", limpet)
	fmt.Fprintf(b, "  Failures   %[1]s lab kill leader%[2]s | %[1]s lab restart %[3]s%[2]s\n", limpet, dataDir, leader)
	if d.demo {
		fmt.Fprintf(b, "             %[1]s lab kill gpu-2%[2]s | %[1]s lab restart gpu-2%[2]s | results: %[1]s lab status%[2]s\n", limpet, dataDir)
	}
	d.writeDashboard(b, link)
	fmt.Fprintf(b, "\nSticky workflows, with Hatchet's SDKs:\n  Variables  %s   (also for Go, curl and other folders)\n", d.setVariablesCommand())
	fmt.Fprintf(b, "  Run        %[1]s run trigger WORKFLOW | %[1]s run list\n", limpet)
	b.WriteString("\nReady. Ctrl-C stops all nodes.\n")
}

// writeDashboard writes the login link, if there is one, and the way in that works as long as any node runs.
func (d *devCommand) writeDashboard(b *strings.Builder, link string) {
	b.WriteString("  Dashboard  ")
	if link != "" {
		fmt.Fprintf(b, "%s   (works once, within 10 minutes)\n             later: ", link)
	}
	fmt.Fprintf(b, "%s/ui/ with the token in %s/token\n", d.cluster.URL(), d.shortDir())
}

// setVariablesCommand returns the shell command that sets the address and the token of the cluster.
func (d *devCommand) setVariablesCommand() string {
	return "set -a; . " + shell.Quote(d.shortDir()+"/env") + "; set +a"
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
