package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/demo"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

func newLab(c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "lab", Short: "Test a cluster by injecting faults",
		Long: "Test a cluster by injecting faults. \"limpet lab run\" starts nodes and workers, kills, freezes and disconnects some of them, and checks\nthat no run lost its state or ran twice. As root, each process has its own network. Otherwise all processes use loopback, and the\ncommand lists the faults that it has to leave out.\n\nTo stop and restart processes of `limpet dev` by hand, use kill, restart, freeze and thaw.",
	}
	cmd.AddCommand(newFaultLab(c.io)...)
	cmd.AddCommand(newLabActions(c)...)
	return cmd
}

// newLabActions returns the commands that stop, restart and freeze processes of a development cluster.
func newLabActions(c *client) []*cobra.Command {
	var dir string
	name := "NAME is a node such as node-2, a worker of `limpet dev --demo` such as gpu-1, or leader for the current leader."
	command := func(use, short string, do func(context.Context, *devcluster.Cluster, string) (devcluster.Act, string, error)) *cobra.Command {
		return &cobra.Command{
			Use: use, Short: short, Long: short + ".\n\n" + name, Args: cobra.ExactArgs(1),
			RunE: func(cmd *cobra.Command, args []string) error {
				if err := c.checkOutput(); err != nil {
					return err
				}
				d, err := devcluster.Load(dir)
				if err != nil {
					return addDevExitCode(err)
				}
				act, note, err := do(cmd.Context(), d, args[0])
				if err != nil {
					return addDevExitCode(err)
				}
				return c.printLabAction(act, note)
			},
		}
	}
	plain := func(do func(*devcluster.Cluster, context.Context, string) (devcluster.Act, error)) func(context.Context, *devcluster.Cluster, string) (devcluster.Act, string, error) {
		return func(ctx context.Context, d *devcluster.Cluster, name string) (devcluster.Act, string, error) {
			act, err := do(d, ctx, name)
			return act, "", err
		}
	}
	kill := command("kill NAME", "Kill a process of the development cluster with SIGKILL", plain((*devcluster.Cluster).Kill))
	kill.Aliases = []string{"kill-worker"}
	out := []*cobra.Command{
		kill,
		command("restart NAME", "Restart a process of the development cluster; a running process is killed first", func(ctx context.Context, d *devcluster.Cluster, name string) (devcluster.Act, string, error) {
			return d.Restart(ctx, name)
		}),
		command("freeze NAME", "Freeze a process of the development cluster, as if its machine hung", plain((*devcluster.Cluster).Freeze)),
		command("thaw NAME", "Continue a frozen process", plain((*devcluster.Cluster).Thaw)),
		{
			Use: "status", Short: "Show the processes of the development cluster, and the results of its demo", Args: cobra.NoArgs,
			RunE: func(*cobra.Command, []string) error {
				if err := c.checkOutput(); err != nil {
					return err
				}
				d, err := devcluster.Load(dir)
				if err != nil {
					return addDevExitCode(err)
				}
				return c.printLabStatus(d)
			},
		},
	}
	for _, cmd := range out {
		cmd.Flags().StringVar(&dir, "data-dir", devcluster.DefaultDir, "data directory of limpet dev")
	}
	return out
}

func (c *client) printLabAction(act devcluster.Act, note string) error {
	done := map[string]string{"kill": "killed", "start": "started", "freeze": "froze", "thaw": "thawed"}[act.Verb]
	if note != "" {
		note = "; " + note
	}
	return c.printResult(map[string]any{"verb": act.Verb, "name": act.Name, "pid": act.PID, "at": act.At, "note": note}, "%s %s, process %d%s", done, act.Name, act.PID, note)
}

func (c *client) printLabStatus(d *devcluster.Cluster) error {
	r, err := demo.Read(d)
	if err != nil {
		return err
	}
	members := d.Members()
	if c.isForPrograms() {
		return c.printValue(map[string]any{"members": members, "demo": r})
	}
	rows := make([][]string, len(members))
	for i, m := range members {
		kind, pid, does := "node", strconv.Itoa(m.PID), "running"
		if m.Worker {
			kind = "worker"
		}
		if m.Frozen {
			does = "frozen"
		}
		if m.PID == 0 {
			pid, does = "-", "stopped"
		}
		rows[i] = []string{m.Name, kind, pid, does}
	}
	if err := c.printTable("NAME TYPE PID STATE", rows); err != nil {
		return err
	}
	if len(d.Workers) > 0 {
		_, _ = fmt.Fprintln(c.io.out)
		r.Print(c.io.out)
	}
	return nil
}
