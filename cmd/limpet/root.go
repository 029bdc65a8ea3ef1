package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/flagvalue"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// stdio contains the input and output of a command. Tests replace them.
type stdio struct {
	in       io.Reader
	out, err io.Writer
}

// newCommandTree returns the root command, and the client that its subcommands share.
func newCommandTree(io stdio) (*cobra.Command, *client) {
	root := &cobra.Command{
		Use: "limpet", Short: "Send work to the worker that has its state",
		SilenceUsage: true, SilenceErrors: true,
	}
	root.SetIn(io.in)
	root.SetOut(io.out)
	root.SetErr(io.err)
	root.Flags().BoolP("version", "v", false, "print the version")
	root.SetFlagErrorFunc(flagError)
	c := &client{io: io, localAddr: localNode}
	root.PersistentPreRunE = func(cmd *cobra.Command, args []string) error {
		if err := checkInput(cmd, args); err != nil {
			return err
		}
		return c.checkIgnoredFlags(cmd, args)
	}
	c.bindFlags(root)
	root.AddGroup(&cobra.Group{ID: "node", Title: "Nodes:"}, &cobra.Group{ID: "work", Title: "Work:"}, &cobra.Group{ID: "tools", Title: "Cluster:"},
		&cobra.Group{ID: "access", Title: "Access:"}, &cobra.Group{ID: "local", Title: "Tools:"})
	root.SetHelpCommandGroupID("local")
	root.SetCompletionCommandGroupID("local")
	add := func(group string, cmds ...*cobra.Command) {
		for _, x := range cmds {
			x.GroupID = group
			root.AddCommand(x)
		}
	}
	add("node", newDev(io), newServer(io), newAgent(c), newCompanion(io))
	add("work", newCall(c), newRun(c), newWorkflow(c), newSchedule(c), newEvent(c), newFilter(c), newWebhook(c), newRateLimit(c), newTopic(c), newWorker(c), newPin(c), newClass(c), newKey(c), newStep(c), newDisk(c), newExplain(c), newPlan(c))
	add("tools", newCluster(c), newClusterSettings(c), newSnapshot(c), newRecover(c), newCheck(c), newAudit(c), newDebug(c))
	add("access", newTenant(c), newToken(c), newTLS(c), newKeygen(io))
	add("local", newContext(c), newConfig(io), newBench(c), newLab(c), newVersion(c))
	add("work", newTop(c), newEvents(c))
	add("local", newDocs(c))
	acceptUnitsEverywhere(root)
	describeFiles(root)
	addHelp(root)
	checkAllArgs(root)
	return root, c
}

// run executes a command line and returns the exit code.
func run(ctx context.Context, args []string, io stdio) int {
	root, c := newCommandTree(io)
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) { // the shell calls this hidden command to complete a word
		c.addCompletions(root)
	}
	root.SetArgs(args)
	c.commandLine = args
	cmd, err := root.ExecuteContextC(ctx)
	c.progress.Clear()
	if err == nil {
		return exitOK
	}
	code, text := exitCodeOf(err), err.Error()
	if _, ok := cmd.Annotations[gradeAnnotation]; ok && !errors.Is(err, errReported) {
		code = int(gradeUnknown)
		if forDocker, _ := cmd.Flags().GetBool("healthcheck"); forDocker {
			code = exitFailure
		}
	}
	if errors.Is(err, errReported) {
		return code
	}
	said := map[string]any{"code": code}
	if e, ok := errors.AsType[*exitError](err); ok && e.refusal != nil {
		text = replaceFieldName(cmd, text, e.refusal.GetMetadata()["field"])
		said["reason"] = e.refusal.GetReason()
		for name, value := range e.refusal.GetMetadata() {
			said[name] = value
		}
	}
	if format, _ := root.PersistentFlags().GetString("output"); output.ForPrograms(format) {
		said["error"] = text
		_ = output.Write(io.err, format, said)
	} else {
		_, _ = fmt.Fprintln(io.err, "limpet: "+input.Lines(text))
	}
	return code
}

// acceptUnitsEverywhere calls [flagvalue.AcceptUnits] for all flags of a command and its subcommands.
func acceptUnitsEverywhere(cmd *cobra.Command) {
	flagvalue.AcceptUnits(cmd.Flags())
	flagvalue.AcceptUnits(cmd.PersistentFlags())
	for _, c := range cmd.Commands() {
		acceptUnitsEverywhere(c)
	}
}
