package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/cluster/recovery"
)

func newRecover(c *client) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use: "recover DIR [OTHER]...", Short: "Recover a cluster after a majority of its nodes is lost permanently",
		Long: `Recover a cluster after a majority of its nodes is lost permanently.

  1. Stop all remaining nodes. Copy the data directories of other machines to this one, with their hard links (rsync -aH).
     Each needs room for a second copy of the stored state.
  2. Run this command with the data directories of all remaining nodes. It uses the state of the node with the newest log for all of them.
     Without --yes, the command shows which data may be lost, and changes nothing.
  3. Copy the directories back, and start the nodes.
  4. Start the other nodes with empty data directories. They join the cluster.`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if err := c.checkOutput(); err != nil {
				return err
			}
			var left []*recovery.StoppedNode
			defer func() {
				for _, s := range left {
					err = errors.Join(err, s.Close())
				}
			}()
			for _, dir := range args {
				s, err := recovery.Open(dir)
				if err != nil {
					return &exitError{code: exitConflict, err: err}
				}
				left = append(left, s)
			}
			best := recovery.SortByLog(left)
			if err := best[0].CheckRecovery(cmd.Context(), best[1:]...); err != nil {
				return &exitError{code: exitConflict, err: err}
			}
			return c.recover(cmd.Context(), best[0], best[1:], yes)
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "recover the cluster; without this flag, the command only shows what may be lost")
	return cmd
}

// recover forms a new cluster from the state of s. The other nodes become members and get a copy of this state. If yes
// is false, recover changes nothing: it prints which changes may be lost, and returns an error.
func (c *client) recover(ctx context.Context, s *recovery.StoppedNode, others []*recovery.StoppedNode, yes bool) error {
	written := "before its latest snapshot"
	if !s.Written.IsZero() {
		written = fmt.Sprintf("at %s, %s ago", s.Written.UTC().Format(time.RFC3339), formatSeconds(time.Since(s.Written).Seconds()))
	}
	names := []string{s.Name}
	for _, o := range others {
		names = append(names, o.Name)
	}
	all := strings.Join(names, " and ")
	if !c.isForPrograms() {
		c.printLine("Node %s has the newest log, up to entry %d of term %d. Its latest change was written %s.\nLater changes are lost, unless another node has them.\nRemaining nodes: %s. Lost nodes: %s.",
			s.Name, s.Index, s.Term, written, strings.Join(names, ", "), orDash(s.LostNodes(others...)))
	}
	if s.WasAbstaining && !c.isForPrograms() {
		c.printLine("Node %s had lost data, and had not caught up. If another node has a complete data directory, recover from that one.", s.Name)
	}
	facts := map[string]any{"node": s.Name, "index": s.Index, "term": s.Term, "written": written, "nodes": names, "given_up": s.LostNodes(others...), "recovered": yes}
	if !yes {
		if c.isForPrograms() {
			writeJSON(c.io.out, facts)
		}
		return &exitError{code: exitConflict, err: fmt.Errorf("nothing was changed: to recover the cluster with only %s, add --yes", all)}
	}
	c.enableProgress(false)
	defer c.progress.Clear()
	s.Progress = func(node string, bytes, total int64) {
		c.progress.Set("copying the stored state to "+node, bytes, total)
	}
	if err := s.Recover(ctx, uuid.NewString(), others...); err != nil {
		return err
	}
	return c.printResult(facts, "Recovered the cluster. Start %s, then start the other nodes with empty data directories.", all)
}
