package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/internal/text/input"
)

// requireConfirmation makes a command ask for confirmation. The parameter what completes the sentence "You are about to
// ...". It may contain %s, which stands for the first argument of the command.
func (c *client) requireConfirmation(cmd *cobra.Command, what string) *cobra.Command {
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation; scripts need this flag")
	do := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		said := what
		if len(args) > 0 {
			said = strings.ReplaceAll(what, "%s", input.Line(args[0]))
		}
		if f := cmd.Flag("namespace"); f != nil && f.Changed {
			said += " in the namespace " + input.Line(f.Value.String())
		}
		if err := c.confirm(*yes, said); err != nil {
			return err
		}
		return do(cmd, args)
	}
	return cmd
}

// confirm asks for confirmation on the terminal, unless yes is true. It returns an error if the user does not confirm,
// or if there is no terminal.
func (c *client) confirm(yes bool, what string) error {
	if yes {
		return nil
	}
	if err := c.checkOutput(); err != nil {
		return err
	}
	if _, ok := c.stdinTerminal(); !ok {
		return &exitError{code: exitUsage, err: fmt.Errorf("confirmation needed: add --yes to %s", what)}
	}
	at, err := c.nodeAddrs()
	if err != nil {
		return err
	}
	agrees, err := c.askYesOrNo(fmt.Sprintf("You are about to %s.\nThis cannot be undone. Cluster: %s. Continue?", what, input.Line(strings.Join(at, ", "))))
	if err == nil && !agrees {
		return errors.New("nothing was changed")
	}
	return err
}

// askYesOrNo asks a question on the terminal, before the command has changed anything.
func (c *client) askYesOrNo(question string) (agrees bool, err error) {
	_, _ = fmt.Fprintf(c.io.err, "%s [y/N] ", question)
	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var answer string
	read := make(chan error, 1)
	go func() {
		var err error
		answer, err = bufio.NewReader(c.io.in).ReadString('\n')
		read <- err
	}()
	select {
	case err = <-read:
	case <-interrupted.Done():
		_, _ = fmt.Fprintln(c.io.err)
		return false, errors.New("nothing was changed")
	}
	if err != nil {
		return false, fmt.Errorf("nothing was changed: read the answer: %w", err)
	}
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes", nil
}
